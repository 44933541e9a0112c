//! `postStart` and `preStop`.

use std::time::Duration;

use schema::{Object, ObjectExt};

use super::{http, spec, support};
use crate::{host::Host, runtime::cri};

/// No hook runs longer, whatever its pod's grace.
const LONGEST: Duration = Duration::from_secs(24 * 3600);

/// Runs one handler. The error is for people, and may hold what the container printed.
pub async fn run(
    host: &Host,
    pod: &Object,
    container: &Object,
    id: &str,
    address: Option<&str>,
    handler: &Object,
) -> Result<(), String> {
    let (name, full) = (container.text("/name"), spec::full_name(pod));
    let about = format!("for Container \"{name}\" in Pod \"{full}\" failed - error:");
    support::check_hook(handler).map_err(|error| error.to_string())?;
    if let Some(exec) = handler.get("exec") {
        let command: Vec<String> =
            exec.items("/command").iter().filter_map(|word| Some(word.as_str()?.into())).collect();
        let shown = command.join(" ");
        let failed = match host.runtime.exec_sync(id, command, LONGEST).await {
            Ok(answer) if answer.exit_code == 0 => return Ok(()),
            Ok(answer) => (format!("command '{shown}' exited with {}: ", answer.exit_code), output(&answer)),
            Err(status) => (super::image::rpc_text(&status), String::new()),
        };
        return Err(format!("Exec lifecycle hook ([{shown}]) {about} {}, message: {:?}", failed.0, failed.1));
    }
    if let Some(action) = handler.get("httpGet") {
        let node = host.node_addresses.first().map(String::as_str);
        let address = if spec::is_host_network(pod) { node } else { address }.unwrap_or_default();
        let agent = concat!("kube-lifecycle/", env!("CARGO_PKG_VERSION"));
        // Any answer counts.
        let answer = http::get(action, container, address, agent).await;
        return match answer {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("HTTP lifecycle hook ({}) {about} {error}", action.text("/path"))),
        };
    }
    if let Some(sleep) = handler.get("sleep") {
        let seconds = sleep.int("/seconds").and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(0);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        return Ok(());
    }
    Err(format!("Cannot run handler: invalid handler: {handler}"))
}

pub fn output(answer: &cri::ExecSyncResponse) -> String {
    let all = [answer.stdout.as_slice(), answer.stderr.as_slice()].concat();
    String::from_utf8_lossy(&all).into_owned()
}
