//! Starts `rudder` on the case's own machine, and waits until its node is Ready.

use std::{
    io::{self, BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::Instant,
};

use api_client::Client;

use crate::wait::TIMEOUT;

pub const ADMIN_CONF: &str = "/var/lib/rudder/admin.conf";

pub struct Rudder(Child);

impl Rudder {
    pub fn start(command: &mut Command) -> Self {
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

    pub fn client(&self) -> Client {
        Client::from_kubeconfig(Path::new(ADMIN_CONF)).expect("it was written")
    }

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
