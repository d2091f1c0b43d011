//! The library's threads take their scheduling from the process, and not from their first caller.

use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::eventually;

use crate::isolated;

/// Returns the nice value, the policy and the CPUs of a task in `/proc`.
fn scheduling(task: &Path) -> Option<[String; 3]> {
    let [stat, status] = ["stat", "status"].map(|it| fs::read_to_string(task.join(it)).ok());
    let (stat, status) = (stat?, status?);
    let fields = Vec::from_iter(stat.rsplit_once(") ")?.1.split(' '));
    let cpus = status.lines().find(|it| it.starts_with("Cpus_allowed:"))?;
    Some([fields[19 - 3], fields[41 - 3], cpus].map(str::to_owned))
}

#[test]
fn threads_do_not_keep_the_scheduling_of_their_first_caller() {
    isolated(|| {
        let process = scheduling(Path::new("/proc/self"));
        let first_caller = || {
            let task = fs::read_link("/proc/thread-self").expect("Linux");
            let cpu = nix::sched::sched_getcpu().expect("Linux");
            let mut script = format!("taskset -cp {cpu} $0; chrt --batch -p 0 $0");
            // Only a privileged thread can lower its nice value again.
            if rustix::process::geteuid().is_root() {
                script += "; renice 19 -p $0";
            }
            let mut shell = Command::new("sh");
            shell
                .args(["-ec", &script])
                .arg(task.file_name().expect("an ID"));
            assert!(shell.output().expect("a shell").status.success());
            assert_ne!(scheduling(Path::new("/proc/thread-self")), process);
            let listener = Listener::bind("127.0.0.1:0").expect("a free port");
            let stream = Stream::connect(listener.local_addr().expect("bound"));
            (listener, stream.expect("a listener"))
        };
        let _open = thread::scope(|scope| scope.spawn(first_caller).join().expect("no panic"));
        eventually("both event loops and the exit's thread are reset", || {
            let tasks = fs::read_dir("/proc/self/task").expect("Linux").flatten();
            let is_ours = |task: &Path| {
                fs::read(task.join("comm")).is_ok_and(|it| it.starts_with(b"aqueduct-"))
            };
            let ours = Vec::from_iter(tasks.map(|it| it.path()).filter(|it| is_ours(it)));
            ours.len() >= 3 && ours.iter().all(|it| scheduling(it) == process)
        });
    });
}
