//! Keeps credentials out of the unit.

use anyhow::ensure;

use crate::{
    config_file::files::DEFAULT as CONFIG_FILE,
    options::notifications::URL_KEYS,
    unit::{UNIT, callers_variables},
};

/// Fails if [`install`](crate::unit::install) would put a credential into the unit, which every user can read.
pub fn check_can_install(arguments: &[String]) -> anyhow::Result<()> {
    refuse_credentials(&callers_variables(), arguments)
}

fn refuse_credentials(variables: &[String], arguments: &[String]) -> anyhow::Result<()> {
    for key in URL_KEYS {
        let variable = format!("RUDDER_{}", key.to_ascii_uppercase().replace('-', "_"));
        for (name, given) in [(variable, variables), (format!("--{key}"), arguments)] {
            ensure!(
                !given.iter().any(|word| word.split('=').next() == Some(&name)),
                "{name} is a credential, and every user could read it in {UNIT}: set `{key}` in {CONFIG_FILE} instead"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_credential_goes_into_the_unit() {
        let check = |variable: &str, argument: &str| refuse_credentials(&[variable.into()], &[argument.into()]);
        check("RUDDER_NOTIFY_INTERVAL=5m", "--notify-interval=5m").unwrap();
        for (variable, argument) in [
            ("RUDDER_NOTIFY_URL=https://chat.test/hunter2", "join"),
            ("RUDDER_NOTIFY_HEARTBEAT_URL=https://ping.test/hunter2", "join"),
            ("RUDDER_LOG=info", "--notify-url=https://chat.test/hunter2"),
            ("RUDDER_LOG=info", "--notify-heartbeat-url"),
        ] {
            let error = check(variable, argument).unwrap_err().to_string();
            assert!(error.contains("/etc/rudder/config.yaml") && !error.contains("hunter2"), "{error}");
        }
    }
}
