//! A background process on a machine.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _},
    path::PathBuf,
    process::{Command, ExitStatus, Stdio},
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use crate::machine::signal;

/// It goes on running when this is dropped.
#[derive(Clone)]
pub struct Process {
    /// `None` if it had exited before it was found.
    pid: Option<u32>,
    status: Arc<OnceLock<ExitStatus>>,
    log: PathBuf,
    /// Where the output of this run begins in the log.
    offset: u64,
}

impl Process {
    pub(super) fn start(mut shell: Command, script: &str, log: PathBuf) -> Self {
        let mut file = File::options().create(true).append(true).open(&log).expect("the directory is writable");
        writeln!(file, "$ {script}").expect("the log is writable");
        let offset = file.metadata().expect("the log exists").len();
        // nsenter stops when its child does, and would then not reap it. So a shell stays between the two.
        shell.args(["-c", r#"sh -ec "echo; exec >&2; $0"; exit $?"#, script]).stdout(Stdio::piped()).stderr(file);
        let mut nsenter = shell.spawn().expect("util-linux is installed");
        // The empty line says that the script's shell exists.
        BufReader::new(nsenter.stdout.take().expect("the stream is piped")).lines().next();
        let pid = child_of(nsenter.id()).and_then(child_of);
        let status = Arc::new(OnceLock::new());
        let exited = Arc::clone(&status);
        thread::spawn(move || exited.set(nsenter.wait().expect("it is a child")));
        Self { pid, status, log, offset }
    }

    /// Its ID in the test's `/proc`, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.pid.filter(|_| self.status().is_none())
    }

    /// Does nothing if it has exited. After `SIGSTOP` it returns when all threads have stopped.
    pub fn signal(&self, number: i32) {
        if let Some(pid) = self.pid() {
            signal(pid, number);
            while number == libc::SIGSTOP && has_active_thread(pid) {
                thread::sleep(Duration::from_millis(1));
            }
        }
    }

    /// `None` while it runs. After signal N the code is 128 + N.
    pub fn status(&self) -> Option<ExitStatus> {
        self.status.get().copied()
    }

    pub fn wait(&self) -> ExitStatus {
        *self.status.wait()
    }

    /// What it has printed.
    pub fn log(&self) -> String {
        let mut printed = Vec::new();
        let mut file = File::open(&self.log).expect("the log exists");
        file.seek(SeekFrom::Start(self.offset))
            .and_then(|_| file.read_to_end(&mut printed))
            .expect("the log is readable");
        String::from_utf8_lossy(&printed).into_owned()
    }
}

fn has_active_thread(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    states.any(|status| ["\nState:\tR", "\nState:\tS"].iter().any(|state| status.contains(state)))
}

fn child_of(parent: u32) -> Option<u32> {
    let is_child = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/status"))
            .is_ok_and(|status| status.contains(&format!("\nPPid:\t{parent}\n")))
    };
    let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(is_child)
}
