//! `rudder dev --envtest`: lets controller-runtime's envtest start this program in place of kube-apiserver and etcd.
//!
//! envtest's suites assume that no controller runs, pass their own flags to the API server, and sign users'
//! certificates with their own CA. So envtest keeps starting the two processes, and is only told where they are.

use std::{
    env,
    ffi::{OsStr, OsString},
    io::{self, Write as _},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use control_plane::{halt::Halt, store::Store};
use host::files;
use tokio_util::sync::CancellationToken;

use crate::{
    command::{self, Signals},
    directory::Directory,
};

/// The name under which the program runs [`run_store`].
const STORE: &str = "rudder-dev-etcd";
/// envtest's variables for single programs, and the names of the links. They take precedence over
/// `KUBEBUILDER_ASSETS`, which Kubebuilder's Makefile sets.
const LINKS: [(&str, &str); 2] = [("TEST_ASSET_KUBE_APISERVER", "kube-apiserver"), ("TEST_ASSET_ETCD", STORE)];
const KUBECTL_VARIABLE: &str = "TEST_ASSET_KUBECTL";

/// Runs the command, and returns its exit status.
pub(crate) async fn run(
    program: &OsStr,
    arguments: &[OsString],
    directory: &Directory,
    signals: &mut Signals,
) -> anyhow::Result<i32> {
    // A test that uses an existing cluster must not find the user's real one.
    let kubeconfig = directory.secret_path().join("kubeconfig");
    files::write(&kubeconfig, "apiVersion: v1\nkind: Config\n", 0o600)?;
    let rudder = env::current_exe().context("cannot find this program's file")?;
    let mut variables = Vec::new();
    for (variable, name) in LINKS {
        let link = kubeconfig.with_file_name(name);
        symlink(&rudder, &link).with_context(|| format!("cannot create {}", link.display()))?;
        variables.push((variable, link));
    }
    if [KUBECTL_VARIABLE, "KUBEBUILDER_ASSETS"].iter().all(|variable| env::var_os(variable).is_none()) {
        // Go looks for a name without a directory in `PATH`.
        variables.push((KUBECTL_VARIABLE, PathBuf::from("kubectl")));
    }
    command::run(program, arguments, &kubeconfig, &variables, signals).await
}

/// Whether a program with this first argument was started through the store's link.
pub fn is_store(program: &str) -> bool {
    Path::new(program).file_name().is_some_and(|name| name == STORE)
}

/// Runs the store with etcd's flags until `stop`.
pub async fn run_store(arguments: &[String], stop: CancellationToken) -> anyhow::Result<()> {
    if arguments == ["--help"] {
        // envtest passes this flag only if a line of the help begins with it.
        writeln!(
            io::stdout(),
            "The store of `rudder dev --envtest`. It has etcd's flags, such as:\n  --unsafe-no-fsync"
        )?;
        return Ok(());
    }
    let mut store = Store::embedded(arguments.to_vec(), &stop).await.map_err(Halt::into_error)?;
    let failure = stop.run_until_cancelled(store.failed()).await;
    store.stop().await;
    failure.map_or(Ok(()), |failure| Err(failure.into_error()))
}
