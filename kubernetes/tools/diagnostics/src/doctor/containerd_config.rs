//! The commands that correct containerd's configuration file. They fit the file as it is, and may be run twice.

use std::path::Path;

use node_agent::containerd::hosts::{CONFIG, table, table_version};

use super::openings::quoted;
use crate::findings::Finding;

/// An error whose cure is `edit`, which `commands` carry out, and a restart.
pub fn finding(message: &str, edit: &str, mut commands: Vec<String>) -> Finding {
    let has_systemd = Path::new("/run/systemd/system").is_dir();
    commands.extend(has_systemd.then(|| "systemctl restart containerd".to_owned()));
    let or_rudder = if has_systemd { "" } else { ", or rudder if that has started it" };
    Finding { commands, ..Finding::error(message, format!("{edit}, and restart containerd{or_rudder}")) }
}

/// Takes the CRI plugins out of `disabled_plugins`, whose list may have several lines.
pub fn enable_cri(config: &str) -> Vec<String> {
    let lines = (1..).zip(config.lines().map(|line| line.split('#').next().unwrap_or_default()));
    let mut commands = Vec::new();
    for (number, line) in lines.skip_while(|(_, line)| !line.trim_start().starts_with("disabled_plugins")) {
        let items = line.split(['[', ',', ']']).map(str::trim);
        for item in items.filter(|item| item.trim_matches(['"', '\'']).split('.').any(|part| part == "cri")) {
            commands.push(format!("sed -i -E {} {CONFIG}", quoted(&format!("{number}s/{item} *,?//"))));
        }
        if line.contains(']') {
            break;
        }
    }
    commands
}

/// Sets a switch of the CRI plugin's runtime. `config` is `None` if there is no file.
pub fn turn_on(key: &str, dump: &str, config: Option<&str>) -> Vec<String> {
    // The table's name depends on the version of the file. Every containerd from 1.6 on reads version 2.
    let header = match config.map_or("2", |config| table_version(dump, config)) {
        "1" => "[plugins.cri]",
        "2" => "[plugins.\"io.containerd.grpc.v1.cri\"]",
        _ => "[plugins.\"io.containerd.cri.v1.runtime\"]",
    };
    let lines = format!("'{header}' '{key} = true'");
    match config.map(|config| config.lines().position(|line| table(line) == table(header))) {
        None => vec!["mkdir -p /etc/containerd".into(), format!("printf '%s\\n' 'version = 2' {lines} >{CONFIG}")],
        Some(None) => vec![format!("grep -qF '{header}' {CONFIG} || printf '%s\\n' '' {lines} >>{CONFIG}")],
        Some(Some(index)) => vec![format!("sed -i -e '/^\\s*{key}/d' -e '{}a {key} = true' {CONFIG}", index + 1)],
    }
}
