//! Programs with the certificates, accounts and flags that kubeadm gives them.

use std::{
    env,
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use api_client::{Client, body};
use http::Request;
use schema::ObjectExt as _;
use serde_json::Value;

pub use testkit::until;

const DIRECTORY: &str = "/etc/kubernetes";
pub const ADMIN: &str = "/etc/kubernetes/super-admin.conf";

/// The program to test: the one that the variable `RUDDER` names, or else this build's.
pub fn rudder() -> PathBuf {
    env::var_os("RUDDER").filter(|path| !path.is_empty()).unwrap_or_else(|| env!("CARGO_BIN_EXE_rudder").into()).into()
}

/// The path of one of upstream's programs.
pub fn upstream(name: &str) -> PathBuf {
    let directory =
        env::var_os("PINTLE_TEST_STOCK").expect("PINTLE_TEST_STOCK is the directory of upstream's programs");
    Path::new(&directory).join(name)
}

/// The directory for logs and reports, which outlives the test machine.
pub fn results() -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("stock");
    fs::create_dir_all(&directory).expect("a directory of the build");
    directory
}

/// Lets kubeadm write certificates, accounts and flags.
pub fn prepare() {
    let settings = Path::new("/run/kubeadm.yaml");
    fs::write(settings, include_str!("kubeadm.yaml")).expect("the test machine's tmpfs is writable");
    for phase in ["certs", "kubeconfig", "control-plane"] {
        let mut command = Command::new(upstream("kubeadm"));
        let output =
            command.args(["init", "phase", phase, "all", "--config"]).arg(settings).output().expect("the path exists");
        assert!(output.status.success(), "kubeadm {phase}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// A child process. It is killed with the test machine unless it is stopped before.
pub struct Program(Child);

impl Program {
    /// `name` is upstream's name of the component, also if `program` is Rudder.
    pub fn start(name: &str, program: &Path, extra_flags: &[&str]) -> Self {
        let manifest =
            fs::read_to_string(format!("{DIRECTORY}/manifests/{name}.yaml")).expect("kubeadm has written it");
        let manifest: Value = serde_saphyr::from_str(&manifest).expect("YAML");
        let flags = manifest.items("/spec/containers/0/command").iter().skip(1).filter_map(Value::as_str);
        Self::with_flags(name, program, &flags.chain(extra_flags.iter().copied()).collect::<Vec<&str>>())
    }

    pub fn with_flags(name: &str, program: &Path, flags: &[&str]) -> Self {
        let log = File::options().create(true).append(true).open(results().join(format!("{name}.log")));
        let mut command = Command::new(program);
        command.arg0(name).args(flags).stdout(Stdio::null()).stderr(log.expect("a log"));
        Self(command.spawn().expect("the path exists"))
    }

    /// Stops the process gracefully.
    pub fn stop(mut self) {
        let id = i32::try_from(self.0.id()).expect("a PID fits in i32");
        // SAFETY: the child has not been waited for, so its PID cannot have been reused.
        unsafe { libc::kill(id, libc::SIGTERM) };
        self.0.wait().expect("the child exits");
    }
}

/// Waits for the API server.
pub async fn ready() -> Client {
    let client = Client::from_kubeconfig(Path::new(ADMIN)).expect("kubeadm has written it");
    let is_ready = async || {
        let request = Request::get("/readyz").body(body("")).expect("a request");
        client.send(request).await.is_ok_and(|answer| answer.status().is_success())
    };
    until("the API server is ready", is_ready).await;
    client
}
