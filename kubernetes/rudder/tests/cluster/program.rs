//! Starts `rudder` and waits until its node is Ready.

use std::{
    io::{self, BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::{Duration, Instant},
};

use api_client::Client;

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_rudder");
pub const ADMIN: &str = "/var/lib/rudder/admin.conf";
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Rudder(Child);

impl Rudder {
    pub fn start() -> Self {
        #[cfg_attr(feature = "embedded-store", allow(unused_mut))]
        let mut command = Command::new(PROGRAM);
        #[cfg(not(feature = "embedded-store"))]
        command.args(["--etcd-servers", crate::store::URL]);
        Self::start_with(command)
    }

    pub fn start_with(mut command: Command) -> Self {
        let began = Instant::now();
        let mut child = command.stdout(Stdio::piped()).spawn().expect("it was built");
        let output = child.stdout.take().expect("it is piped");
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            BufReader::new(output).lines().map_while(io::Result::ok).try_for_each(|line| sender.send(line))
        });
        while !lines.recv_timeout(TIMEOUT).expect("it says that it is ready").contains("The cluster is ready") {}
        eprintln!("ready after {} ms", began.elapsed().as_millis());
        Self(child)
    }

    #[allow(dead_code, reason = "the conformance specs have their own clients")]
    pub fn client(&self) -> Client {
        Client::from_kubeconfig(Path::new(ADMIN)).expect("it was written")
    }

    #[allow(dead_code, reason = "the conformance test only stops it")]
    pub fn kill(mut self) {
        self.0.kill().expect("it runs");
        self.0.wait().expect("it has ended");
    }

    pub fn stop(mut self) {
        let id = i32::try_from(self.0.id()).expect("a PID fits in i32");
        // SAFETY: the child has not been waited for, so its PID cannot have been reused.
        unsafe { libc::kill(id, libc::SIGTERM) };
        assert!(self.0.wait().expect("the child exits").success());
    }
}
