//! Runs `postStart` and `preStop` hooks.

use std::{sync::LazyLock, time::Duration};

use api_types::{
    Json,
    core::{Container, LifecycleHandler, Pod},
};

use crate::{
    host::Host,
    pod::{
        probe::{exec_output, http},
        support::{self, Unsupported},
    },
    runtime::rpc_text,
    spec,
};

/// No exec hook runs longer, whatever the pod's grace period.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);
static USER_AGENT: LazyLock<String> = LazyLock::new(|| format!("kube-lifecycle/{}", schema::version::RELEASE));

/// The message may contain the container's output. `target` names the container and the pod.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error("Exec lifecycle hook ([{command}]) for {target} failed - error: {cause}, message: {output:?}")]
    Exec { command: String, target: String, cause: String, output: String },
    #[error("HTTP lifecycle hook ({path}) for {target} failed - error: {source}")]
    Http { path: String, target: String, source: http::Error },
    #[error("Cannot run handler: invalid handler: {}", .0.to_json())]
    InvalidHandler(LifecycleHandler),
}

pub async fn run(
    host: &Host,
    pod: &Pod,
    container: &Container,
    id: &str,
    address: Option<&str>,
    handler: &LifecycleHandler,
) -> Result<(), Error> {
    let target = format!("Container \"{}\" in Pod \"{}\"", container.name, spec::full_name(pod));
    support::check_hook(handler)?;
    if let Some(exec) = &handler.exec {
        let arguments: Vec<String> = exec.command.iter().map(Into::into).collect();
        let command = arguments.join(" ");
        let (cause, output) = match host.runtime.exec_sync(id, arguments, MAX_DURATION).await {
            Ok(result) if result.exit_code == 0 => return Ok(()),
            Ok(result) => (format!("command '{command}' exited with {}: ", result.exit_code), exec_output(&result)),
            Err(status) => (rpc_text(&status), String::new()),
        };
        return Err(Error::Exec { command, target, cause, output });
    }
    if let Some(action) = &handler.http_get {
        let address = if pod.spec.host_network { host.node_addresses.first().map(String::as_str) } else { address };
        // Any status code counts as success.
        let response = http::get_for_hook(action, container, address.unwrap_or_default(), &USER_AGENT).await;
        response.map_err(|source| Error::Http { path: action.path.to_string(), target, source })?.text().await;
        return Ok(());
    }
    if let Some(sleep) = &handler.sleep {
        tokio::time::sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0))).await;
        return Ok(());
    }
    Err(Error::InvalidHandler(handler.clone()))
}
