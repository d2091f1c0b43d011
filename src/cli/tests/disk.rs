//! `receive` on a disk that loses writes: an ext4 image on a tmpfs that runs full.

use std::fs::{self, File};
use std::io::{self, Write};
use std::process::Command;

use crate::files::transfer;
use crate::process::{Process, Sandbox, content};

const SIZE: usize = 1_000_000;
const SETUP: &str = "PATH=$PATH:/usr/sbin:/sbin; mkdir pool disk
    if mount -t tmpfs -o size=20M none pool && truncate -s 16M pool/image &&
        mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 pool/image && fallocate -l 16M pool/image &&
        mount -o loop pool/image disk && fstrim disk
    then
        ln -s /proc/$$/cwd/disk inbox; ln -s /proc/$$/cwd/pool/filler filler; echo; read _
    fi";

/// Returns a sandbox with the file `abc`, whose `inbox` loses writes until `filler` is emptied. The
/// mounts last as long as the process.
fn failing_disk() -> Option<(Sandbox, Process)> {
    let (sandbox, mut command) = (Sandbox::new(), Command::new("unshare"));
    command.args(["-m", "sh", "-c", SETUP]);
    let mut mounts = sandbox.start_as(command, "sh");
    if mounts.output_lines().recv().is_err() {
        aqueduct_testkit::skip("a disk image needs root, a loop device and mkfs.ext4");
        return None;
    }
    fs::write(sandbox.path("abc"), content(SIZE)).unwrap();
    let full = fs::write(sandbox.path("filler"), vec![0; 20 << 20]).unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    Some((sandbox, mounts))
}

fn assert_resume_stores_the_file(sandbox: &Sandbox) {
    fs::write(sandbox.path("filler"), "").unwrap();
    transfer(sandbox, "abc --resume", "").expect(0, "verified 1 file");
    let mut read = Command::new("dd");
    read.args(["if=inbox/abc", "iflag=direct", "bs=1M"]);
    let stored = read.current_dir(sandbox.path("")).output().unwrap().stdout;
    assert!(stored == content(SIZE), "the disk holds other data");
}

#[test]
fn resume_after_a_failed_sync_stores_the_file() {
    let Some((sandbox, _mounts)) = failing_disk() else {
        return;
    };
    let failed = transfer(&sandbox, "abc", "");
    assert_resume_stores_the_file(&sandbox);
    failed.expect_failure("its partial file is discarded");
}

#[test]
fn resume_detects_lost_writes_that_another_process_was_told_of() {
    for name in ["abc.ba7816bf8f01cfea.file_transfer-v1.part", "abc.part"] {
        let Some((sandbox, _mounts)) = failing_disk() else {
            return;
        };
        let mut part = File::create(sandbox.path("inbox").join(name)).unwrap();
        part.write_all(&content(SIZE)[..SIZE / 2]).unwrap();
        part.sync_all().unwrap_err();
        assert_resume_stores_the_file(&sandbox);
    }
}
