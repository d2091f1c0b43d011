//! What inotify reports to a job that waits for finished files in an inbox.

use std::fs;
use std::mem::MaybeUninit;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::files::transfer;
use crate::process::Sandbox;

#[test]
fn each_finished_file_is_reported_once() {
    for receive in ["", " --force"] {
        let sandbox = Sandbox::new();
        fs::hard_link(sandbox.path("client.pub"), sandbox.path("twin")).unwrap();
        fs::create_dir(sandbox.path("inbox")).unwrap();
        let watch = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        let finished = WatchFlags::MOVED_TO | WatchFlags::CLOSE_WRITE;
        inotify::add_watch(&watch, sandbox.path("inbox"), finished).unwrap();
        transfer(&sandbox, "--archive client.pub server.pub twin", receive).expect(0, "3 files");

        let (mut buffer, mut names) = ([MaybeUninit::uninit(); 4_096], Vec::new());
        let mut events = inotify::Reader::new(watch, &mut buffer);
        while let Ok(event) = events.next() {
            names.push(event.file_name().unwrap().to_str().unwrap().to_owned());
        }
        names.retain(|it| !it.starts_with('.') && !it.ends_with(".part"));
        names.sort();
        assert_eq!(names, ["client.pub", "server.pub", "twin"]);
        assert_eq!(fs::read_dir(sandbox.path("inbox")).unwrap().count(), 3);
    }
}
