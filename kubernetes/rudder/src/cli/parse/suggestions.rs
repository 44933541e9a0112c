//! What an unknown command, flag or value is answered with.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use cluster_config::spelling;

use crate::cli::help;

/// What replaces a command of k3s. The guide for those who come from k3s has the same advice.
pub fn for_k3s(command: &str) -> Option<&'static str> {
    Some(match command {
        "server" => "`rudder` without a command runs one",
        "agent" => "`rudder token` on a server prints how a worker joins",
        "kubectl" => "install kubectl itself, and give it admin.conf in the data directory as its kubeconfig",
        "crictl" => "install crictl itself; Rudder uses the system's containerd",
        "ctr" => "use containerd's own `ctr -n k8s.io`, or `rudder image import`",
        "etcd-snapshot" => "backups are continuous; see `rudder backup list` and `rudder restore`",
        "secrets-encrypt" => "see `rudder encrypt-secrets` and `rudder rotate encryption-key`",
        "certificate" => "see `rudder certificates` and `rudder rotate authority`",
        _ => return None,
    })
}

/// Keeps only those of clap's suggestions that are close spellings: its own threshold lets other words pass. An unknown
/// command without one gets the list of commands, as an unknown value gets that of the values.
pub fn only_close(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    for (invalid, suggested) in [
        (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand),
        (ContextKind::InvalidArg, ContextKind::SuggestedArg),
        (ContextKind::InvalidValue, ContextKind::SuggestedValue),
    ] {
        let candidates = match error.remove(suggested) {
            Some(ContextValue::String(one)) => vec![one],
            Some(ContextValue::Strings(several)) => several,
            _ => continue,
        };
        let typed = error.get(invalid).map(ToString::to_string).unwrap_or_default();
        if let Some(close) = spelling::closest(&typed, candidates.iter().map(String::as_str)) {
            error.insert(suggested, ContextValue::String(close.to_owned()));
        } else if suggested == ContextKind::SuggestedArg {
            // The usage line has the suggested flag too.
            error.remove(ContextKind::Usage);
        }
    }
    if error.kind() == ErrorKind::InvalidSubcommand && error.get(ContextKind::SuggestedSubcommand).is_none() {
        let tip = format!("the commands are {}", commands(arguments).join(", "));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// The subcommands of the innermost command that the arguments name.
fn commands(arguments: &[OsString]) -> Vec<String> {
    let program = help::program();
    let innermost = arguments.iter().skip(1).fold(&program, |outer, name| outer.find_subcommand(name).unwrap_or(outer));
    let visible = innermost.get_subcommands().filter(|command| !command.is_hide_set());
    visible.map(|command| command.get_name().to_owned()).collect()
}
