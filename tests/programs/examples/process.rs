//! Runs an example as a child process that a test can observe and stop.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// A timeout far longer than any test takes. A program that exceeds it is killed, and its test
/// fails.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A running child process. Dropping this kills it.
pub(crate) struct Running {
    child: Child,
    lines: Receiver<String>,
    stderr: Option<JoinHandle<String>>,
}

/// The exit code and the output of a finished process.
#[derive(Debug)]
pub(crate) struct Output {
    /// The exit code, or -1 if a signal killed the process.
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Starts `example` with `arguments`.
pub(crate) fn start(example: &str, arguments: &[String]) -> Running {
    Running::start(Command::new(program(example)).args(arguments))
}

/// Starts `example` so that files in `directory` cannot grow beyond a megabyte. Mounts a small
/// tmpfs if the system allows it, and otherwise sets a file size limit.
#[cfg(unix)]
pub(crate) fn start_with_full_disk(
    example: &str,
    directory: &Path,
    arguments: &[String],
) -> Running {
    const MOUNT: &str = r#"mount -t tmpfs -o size=1m tmpfs "$0" && exec "$@""#;
    const LIMIT: &str = r#"trap "" XFSZ; ulimit -f 1024; exec "$@""#;
    let namespace = [
        "unshare",
        "--user",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        MOUNT,
    ];
    let with = |shell: &[&str], program: &Path, arguments: &[String]| {
        let mut command = Command::new(shell[0]);
        command
            .args(&shell[1..])
            .arg(directory)
            .arg(program)
            .args(arguments);
        command
    };
    let can_mount = with(&namespace, Path::new("true"), &[]).output();
    if can_mount.is_ok_and(|output| output.status.success()) {
        Running::start(&mut with(&namespace, &program(example), arguments))
    } else {
        Running::start(&mut with(
            &["sh", "-c", LIMIT],
            &program(example),
            arguments,
        ))
    }
}

impl Running {
    fn start(command: &mut Command) -> Running {
        let command = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (line, lines) = mpsc::channel();
        thread::spawn(move || {
            stdout
                .lines()
                .map_while(Result::ok)
                .all(|l| line.send(l).is_ok())
        });
        let stderr = child
            .stderr
            .take()
            .map(|stderr| thread::spawn(move || read_all(stderr)));
        Running {
            child,
            lines,
            stderr,
        }
    }

    /// Returns the next line of the process's stdout.
    pub(crate) fn line(&mut self) -> String {
        match self.lines.recv_timeout(TIMEOUT) {
            Ok(line) => line,
            Err(error) => {
                // Kill the process, so that its stderr reaches EOF.
                let _ = self.child.kill();
                panic!(
                    "no line: {error}: {}",
                    self.stderr.take().unwrap().join().unwrap()
                );
            }
        }
    }

    /// Waits for the process to exit, and returns its remaining output.
    pub(crate) fn finish(mut self) -> Output {
        let mut stdout = String::new();
        loop {
            match self.lines.recv_timeout(TIMEOUT) {
                Ok(line) => stdout.extend([&line, "\n"]),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    let _ = self.child.kill();
                    panic!(
                        "the process hangs: {}",
                        self.stderr.take().unwrap().join().unwrap()
                    );
                }
            }
        }
        let status = self.child.wait().unwrap();
        let stderr = self.stderr.take().unwrap().join().unwrap();
        Output {
            code: status.code().unwrap_or(-1),
            stdout,
            stderr,
        }
    }

    /// Kills the process, as `kill -9` does.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGINT to the process, as Ctrl-C does.
    #[cfg(unix)]
    pub(crate) fn interrupt(&self) {
        let pid = self.child.id().to_string();
        assert!(
            Command::new("kill")
                .args(["-INT", &pid])
                .status()
                .unwrap()
                .success()
        );
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Ignore errors: the process has usually exited already, unless the test has failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Output {
    /// Asserts the exit code.
    pub(crate) fn expect(&self, code: i32) {
        assert_eq!(self.code, code, "{self:?}");
    }

    /// Asserts the exit code, and that stderr contains `reason`.
    pub(crate) fn expect_error(&self, code: i32, reason: &str) {
        self.expect(code);
        assert!(self.stderr.contains(reason), "{self:?}");
    }
}

/// Waits until `file` exists and is not empty.
pub(crate) fn wait_for_bytes(file: &Path) {
    let begin = now();
    while !file.metadata().is_ok_and(|metadata| metadata.len() > 0) {
        assert!(begin.elapsed() < TIMEOUT, "{} stays empty", file.display());
        thread::yield_now();
    }
}

fn read_all(mut stderr: ChildStderr) -> String {
    let mut text = String::new();
    // Ignore invalid UTF-8, which the examples never print.
    let _ = stderr.read_to_string(&mut text);
    text
}

/// Returns the path of the example's executable. Under cargo, builds it if it is out of date,
/// because `cargo test --test` does not build examples.
pub(crate) fn program(example: &str) -> PathBuf {
    static BUILDING: Mutex<()> = Mutex::new(());
    // The test executable is at target/PROFILE/build/PACKAGE/HASH/out/TEST.
    let test = std::env::current_exe().unwrap();
    let directory = test.ancestors().nth(5).unwrap();
    let program = directory.join("examples").join(example);
    let program = program.with_extension(std::env::consts::EXE_EXTENSION);
    let _building = BUILDING.lock().unwrap();
    if let Some(cargo) = std::env::var_os("CARGO")
        && is_current(&program) != Some(true)
    {
        build(Path::new(&cargo), example, directory);
    }
    program
}

/// Whether a program is newer than the lock file, and than the sources in its dep-info file.
///
/// Cargo itself cannot be asked. After `cargo test --workspace`, it would select other features for
/// the example alone, and compile the library again.
fn is_current(program: &Path) -> Option<bool> {
    let modified = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    let built = modified(program)?;
    let rule = std::fs::read_to_string(program.with_extension("d")).ok()?;
    // A backslash escapes a space in a path.
    let sources = rule.split_once(": ")?.1.replace("\\ ", "\0");
    let sources = sources.split_whitespace();
    let sources = sources.map(|it| PathBuf::from(it.replace('\0', " ")));
    let mut inputs = sources.chain([workspace().join("Cargo.lock")]);
    Some(inputs.all(|input| modified(&input).is_some_and(|time| time <= built)))
}

fn workspace() -> &'static Path {
    let mut directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    directories
        .find(|it| it.join("Cargo.lock").exists())
        .unwrap()
}

fn build(cargo: &Path, example: &str, directory: &Path) {
    let profile = match directory.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(profile) => profile,
    };
    let mut command = Command::new(cargo);
    // These variables describe the test's package. The build script of ring watches them, so cargo
    // would compile it again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        if prefixes.iter().any(|prefix| text.starts_with(prefix)) {
            command.env_remove(&name);
        }
    }
    let features = match example {
        "secure_tokio" => Some("--features=secure"),
        "heartbeats" => Some("--features=rpc"),
        _ => None,
    };
    let status = command
        .args([
            "build",
            "--quiet",
            "--example",
            example,
            "--profile",
            profile,
        ])
        .args(features)
        .arg("--manifest-path")
        .arg(workspace().join("Cargo.toml"))
        .arg("--target-dir")
        .arg(directory.parent().unwrap())
        .status();
    assert!(status.unwrap().success(), "{example} does not build");
}

#[expect(clippy::disallowed_methods, reason = "a timeout needs a clock")]
fn now() -> Instant {
    Instant::now()
}
