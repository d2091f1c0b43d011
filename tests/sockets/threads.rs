//! The library's threads take the better scheduling of the main thread and their first caller.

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

/// Runs a script in which `$0` is the ID of this thread.
fn reschedule(script: &str) {
    let task = fs::read_link("/proc/thread-self").expect("Linux");
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script])
        .arg(task.file_name().expect("an ID"));
    assert!(shell.output().expect("a shell").status.success());
}

fn connect() -> (Listener, Stream) {
    let listener = Listener::bind("127.0.0.1:0").expect("a free port");
    let stream = Stream::connect(listener.local_addr().expect("bound"));
    (listener, stream.expect("a listener"))
}

/// Waits until both event loops and the exit's thread sleep with this scheduling.
fn expect_library_threads(expected: &Option<[String; 3]>) {
    eventually("the library's threads have the expected scheduling", || {
        let tasks = fs::read_dir("/proc/self/task").expect("Linux").flatten();
        let has = |task: &Path, file, text| {
            fs::read_to_string(task.join(file)).is_ok_and(|it| it.contains(text))
        };
        let ours = tasks
            .map(|it| it.path())
            .filter(|it| has(it, "comm", "aqueduct-"));
        let ours = Vec::from_iter(ours);
        ours.len() >= 3
            && ours
                .iter()
                .all(|it| has(it, "stat", ") S ") && scheduling(it) == *expected)
    });
}

#[test]
fn threads_do_not_keep_the_scheduling_of_their_first_caller() {
    isolated(|| {
        let process = scheduling(Path::new("/proc/self"));
        let first_caller = || {
            let cpu = nix::sched::sched_getcpu().expect("Linux");
            reschedule(&format!("taskset -cp {cpu} $0; chrt --batch -p 0 $0"));
            // Only a privileged thread can lower its nice value again.
            if rustix::process::geteuid().is_root() {
                reschedule("renice 19 -p $0");
            }
            assert_ne!(scheduling(Path::new("/proc/thread-self")), process);
            connect()
        };
        let _open = thread::scope(|scope| scope.spawn(first_caller).join().expect("no panic"));
        expect_library_threads(&process);
    });
}

#[test]
fn threads_do_not_follow_a_main_thread_that_does_background_work() {
    isolated(|| {
        let caller = || {
            reschedule(&format!("renice 19 -p {}", std::process::id()));
            let _open = connect();
            expect_library_threads(&scheduling(Path::new("/proc/thread-self")));
        };
        thread::spawn(caller).join().expect("no panic");
    });
}
