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

pub use crate::until::until;

const FOLDER: &str = "/etc/kubernetes";
pub const ADMIN: &str = "/etc/kubernetes/super-admin.conf";
pub const OURS: &str = env!("CARGO_BIN_EXE_rudder");

/// The path of a stock program.
pub fn stock(name: &str) -> PathBuf {
    let folder = env::var_os("PINTLE_TEST_STOCK").expect("PINTLE_TEST_STOCK is the folder of the stock programs");
    Path::new(&folder).join(name)
}

/// Where output stays when the machine is gone.
pub fn results() -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("stock");
    fs::create_dir_all(&folder).expect("a folder of the build");
    folder
}

/// Lets kubeadm write certificates, accounts and flags.
pub fn prepare() {
    let settings = Path::new("/run/kubeadm.yaml");
    fs::write(settings, include_str!("kubeadm.yaml")).expect("a disk in memory");
    for phase in ["certs", "kubeconfig", "control-plane"] {
        let mut command = Command::new(stock("kubeadm"));
        let done =
            command.args(["init", "phase", phase, "all", "--config"]).arg(settings).output().expect("it is there");
        assert!(done.status.success(), "kubeadm {phase}: {}", String::from_utf8_lossy(&done.stderr));
    }
}

/// It ends with the machine, if not before.
pub struct Program(Child);

impl Program {
    /// `name` is the original's, whatever the program.
    pub fn start(name: &str, program: &Path, more: &[&str]) -> Self {
        let manifest = fs::read_to_string(format!("{FOLDER}/manifests/{name}.yaml")).expect("kubeadm has written it");
        let manifest: Value = serde_saphyr::from_str(&manifest).expect("YAML");
        let flags = manifest.items("/spec/containers/0/command").iter().skip(1).filter_map(Value::as_str);
        Self::with_flags(name, program, &flags.chain(more.iter().copied()).collect::<Vec<&str>>())
    }

    pub fn with_flags(name: &str, program: &Path, flags: &[&str]) -> Self {
        let log = File::options().create(true).append(true).open(results().join(format!("{name}.log")));
        let mut command = Command::new(program);
        command.arg0(name).args(flags).stdout(Stdio::null()).stderr(log.expect("a log"));
        Self(command.spawn().expect("it is there"))
    }

    /// In order.
    pub fn stop(mut self) {
        let id = i32::try_from(self.0.id()).expect("ids are small");
        // SAFETY: it is our own child and has not been waited for.
        unsafe { libc::kill(id, libc::SIGTERM) };
        self.0.wait().expect("it ends");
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
