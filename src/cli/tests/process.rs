//! Starts the `aqueduct` command in a directory that holds three key pairs, named `server`,
//! `client` and `unknown`.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Once;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_aqueduct");
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const SERVER: &str = "--key server --allow client.pub";
pub(crate) const CLIENT: &str = "--key client --peer server.pub";

pub(crate) struct Sandbox(tempfile::TempDir);

/// A process, which is killed on drop.
pub(crate) struct Process {
    pub(crate) child: Child,
    stderr: Receiver<String>,
}

#[derive(Debug)]
pub(crate) struct Output {
    code: Option<i32>,
    stdout: String,
    pub(crate) stderr: String,
}

impl Sandbox {
    pub(crate) fn new() -> Self {
        // A program inherits an ignored signal, such as SIGINT in a script's background job, but it
        // starts with the default action for one that its parent handles.
        static SIGNALS: Once = Once::new();
        SIGNALS.call_once(|| ctrlc::set_handler(|| std::process::exit(130)).unwrap());
        let sandbox = Sandbox(tempfile::tempdir().unwrap());
        sandbox
            .run("keygen server client unknown")
            .expect(0, "wrote client and client.pub");
        sandbox
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn start(&self, arguments: &str) -> Process {
        self.start_as(Command::new(PROGRAM), arguments)
    }

    fn prepare(&self, command: &mut Command, arguments: &str) {
        command.args(arguments.split(' ')).current_dir(&self.0);
        command.env("STATE_DIRECTORY", self.path("state"));
    }

    pub(crate) fn start_as(&self, mut command: Command, arguments: &str) -> Process {
        self.prepare(&mut command, arguments);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (lines, stderr) = mpsc::channel();
        let reader = BufReader::new(child.stderr.take().unwrap());
        thread::spawn(move || {
            reader
                .lines()
                .map_while(Result::ok)
                .try_for_each(|it| lines.send(it))
        });
        Process { child, stderr }
    }

    /// Starts a server, and returns the address that it prints.
    pub(crate) fn serve(&self, arguments: &str) -> (Process, SocketAddr) {
        let process = self.start(arguments);
        let line = process.wait_for("listening on ");
        (process, line.rsplit(' ').next().unwrap().parse().unwrap())
    }

    /// Like [`Sandbox::serve`], but leaves the rest of stderr to the caller.
    pub(crate) fn serve_without_reading(
        &self,
        arguments: &str,
    ) -> (Process, SocketAddr, impl BufRead + use<>) {
        let mut process = self.start_logging_to(Stdio::piped(), arguments);
        let stderr = process.child.stderr.take().unwrap();
        let (mut reader, mut line) = (BufReader::new(stderr), String::new());
        reader.read_line(&mut line).unwrap();
        let address = line.trim().rsplit(' ').next().unwrap().parse().unwrap();
        (process, address, reader)
    }

    pub(crate) fn start_logging_to(&self, stderr: Stdio, arguments: &str) -> Process {
        self.start_writing_to([Stdio::inherit(), stderr], arguments)
    }

    pub(crate) fn start_writing_to(&self, outputs: [Stdio; 2], arguments: &str) -> Process {
        self.start_as_writing_to(Command::new(PROGRAM), outputs, arguments)
    }

    pub(crate) fn start_as_writing_to(
        &self,
        mut command: Command,
        [stdout, stderr]: [Stdio; 2],
        arguments: &str,
    ) -> Process {
        self.prepare(&mut command, arguments);
        let child = command.stdout(stdout).stderr(stderr).spawn().unwrap();
        let stderr = mpsc::channel().1;
        Process { child, stderr }
    }

    pub(crate) fn run(&self, arguments: &str) -> Output {
        self.start(arguments).finish()
    }
}

impl Process {
    /// Returns the next line of stderr that contains `text`.
    pub(crate) fn wait_for(&self, text: &str) -> String {
        let mut seen = Vec::new();
        loop {
            match self.stderr.recv_timeout(TIMEOUT) {
                Ok(line) if line.contains(text) => return line,
                Ok(line) => seen.push(line),
                Err(error) => panic!("no line with {text:?} in {seen:?}: {error}"),
            }
        }
    }

    /// Waits for a line of stdout that contains `text`, and discards all of stdout.
    pub(crate) fn wait_for_output(&mut self, text: &'static str) {
        let reader = BufReader::new(self.child.stdout.take().unwrap());
        let (found, wait) = mpsc::channel();
        thread::spawn(move || {
            let lines = reader.lines().map_while(Result::ok);
            lines
                .filter(|it| it.contains(text))
                .for_each(|it| _ = found.send(it));
        });
        wait.recv_timeout(TIMEOUT).expect(text);
    }

    pub(crate) fn output_lines(&mut self) -> Receiver<String> {
        let reader = BufReader::new(self.child.stdout.take().unwrap());
        let (sender, receiver) = mpsc::channel();
        let mut lines = reader.lines().map_while(Result::ok);
        thread::spawn(move || lines.try_for_each(|it| sender.send(it)));
        receiver
    }

    pub(crate) fn signal(&self, name: &str) {
        assert!(
            Command::new("kill")
                .args(["-s", name, &self.child.id().to_string()])
                .status()
                .unwrap()
                .success()
        );
    }

    pub(crate) fn finish(mut self) -> Output {
        drop(self.child.stdin.take());
        let (mut pipe, mut stderr) = (self.child.stdout.take().unwrap(), String::new());
        let stdout = thread::spawn(move || {
            let mut text = String::new();
            pipe.read_to_string(&mut text).unwrap();
            text
        });
        loop {
            match self.stderr.recv_timeout(TIMEOUT) {
                Ok(line) => stderr += &(line + "\n"),
                Err(mpsc::RecvTimeoutError::Timeout) => panic!("it does not end: {stderr}"),
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
            }
        }
        Output {
            code: self.child.wait().unwrap().code(),
            stdout: stdout.join().unwrap(),
            stderr,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Output {
    /// Asserts a failure whose exit code depends on the kernel.
    #[cfg(target_os = "linux")]
    #[track_caller]
    pub(crate) fn expect_failure(self, message: &str) {
        assert!(
            self.code > Some(0) && self.stderr.contains(message),
            "{self:?}"
        );
    }

    #[track_caller]
    pub(crate) fn expect_without(self, code: i32, message: &str) {
        assert!(
            self.code == Some(code) && !self.stderr.contains(message),
            "{self:?}"
        );
    }

    /// Asserts the exit code and a part of stderr, and returns stdout.
    #[track_caller]
    pub(crate) fn expect(self, code: i32, message: &str) -> String {
        assert!(
            self.code == Some(code) && self.stderr.contains(message),
            "{self:?}"
        );
        assert!(!self.stderr.contains('\x1b'), "{self:?}");
        self.stdout
    }
}

pub(crate) fn content(len: usize) -> Vec<u8> {
    aqueduct_testkit::wait::bytes(len as u64, len)
}
