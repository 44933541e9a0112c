//! Puts the `hosts.toml` files where containerd reads them.
//!
//! containerd's own configuration is only read. A file that Rudder has not written is never changed, removed or hidden.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, bail, ensure};
use cluster_config::registries::Registries;
use host::files;
use sha2::{Digest as _, Sha256};

pub const CONFIG: &str = "/etc/containerd/config.toml";
const DIRECTORY: &str = "/etc/containerd/certs.d";
const HOSTS: &str = "hosts.toml";
const MARKER: &str = "# Written by Rudder from its setting `registries`. Do not edit. Checksum:";

/// containerd's effective configuration.
pub fn dump() -> anyhow::Result<String> {
    // containerd 1.6 refuses to dump its configuration if there is no file.
    let action = if Path::new(CONFIG).exists() { "dump" } else { "default" };
    let output = Command::new("containerd").args(["config", action]).stdin(Stdio::null()).output();
    let output = output.context("containerd")?;
    ensure!(output.status.success(), "containerd: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?)
}

/// The name of the table that a line opens, without quotes.
pub fn table(line: &str) -> Option<String> {
    Some(line.trim().strip_prefix('[')?.split(']').next()?.replace(['"', '\'', ' '], ""))
}

/// The value of `key` in these lines, before they open a table.
pub fn value<'a>(lines: impl Iterator<Item = &'a str>, key: &str) -> Option<&'a str> {
    lines.take_while(|line| table(line).is_none()).find_map(|line| {
        let value = line.trim().strip_prefix(key)?.trim_start().strip_prefix('=')?;
        Some(value.split('#').next()?.trim().trim_matches(['"', '\'']))
    })
}

/// The version of the format whose names of tables take effect in the file `config`.
pub fn table_version<'a>(dump: &'a str, config: &'a str) -> &'a str {
    let newest = value(dump.lines(), "version").unwrap_or("2");
    match value(config.lines(), "version").unwrap_or("1") {
        // In a file of version 1, such as Docker's, containerd 2 ignores the old tables of CRI and reads the new ones.
        "1" if newest != "2" => newest,
        version => version,
    }
}

/// The CRI plugin's `config_path`.
fn config_path(dump: &str) -> Option<&str> {
    let is_registry = |name: String| name.contains("cri") && name.ends_with(".registry");
    let lines = dump.lines().skip_while(|line| !table(line).is_some_and(is_registry));
    value(lines.skip(1), "config_path").filter(|path| !path.is_empty())
}

/// The directory of the `hosts.toml` files. Without one, the error says what to write into `config`, the user's file.
fn hosts_directory(dump: &str, config: Option<&str>) -> anyhow::Result<PathBuf> {
    let (problem, directory) = match config_path(dump).map(|path| (path, path.split_once(':'))) {
        Some((path, None)) => return Ok(path.into()),
        // From 2.1 on, containerd's pulls take a list for the name of one directory, and so find no mirrors.
        Some((_, Some((first, _)))) => ("a config_path with only one directory", first),
        None => ("a config_path", DIRECTORY),
    };
    let is_legacy = |name: String| {
        name.contains(".registry.mirrors.") || name.contains(".registry.configs.") && name.ends_with(".tls")
    };
    ensure!(
        !dump.lines().filter_map(table).any(is_legacy),
        "{CONFIG} has registry.mirrors or TLS settings in registry.configs, which exclude Rudder's: keep one of them"
    );
    // The table's name depends on the version of the file. A new file gets the newest that this containerd knows.
    let version = table_version(dump, config.unwrap_or(dump));
    let header = match version {
        "1" => "[plugins.cri.registry]",
        "2" => "[plugins.\"io.containerd.grpc.v1.cri\".registry]",
        _ => "[plugins.\"io.containerd.cri.v1.images\".registry]",
    };
    let edit = match config.map(|config| config.lines().position(|line| table(line) == table(header))) {
        None => format!("Create {CONFIG} with these lines:\n\nversion = {version}\n{header}"),
        Some(None) => format!("Add these lines at the end of {CONFIG}:\n\n{header}"),
        Some(Some(index)) => format!("Set it in the table that starts in line {} of {CONFIG}:\n\n{header}", index + 1),
    };
    bail!(
        "for mirrors and TLS settings, containerd needs {problem}. {edit}\n  config_path = \"{directory}\"\n\n\
         Then run `systemctl restart containerd`. Containers keep running."
    )
}

/// A file's content under its first line. With the checksum, a file that the user has edited or copied is the user's.
fn signed(name: &str, text: &str) -> String {
    let checksum = hex::encode(&Sha256::digest(format!("{name}\n{text}"))[..8]);
    format!("{MARKER} {checksum}\n{text}")
}

fn is_ours(path: &Path, name: &str) -> bool {
    let is_signed = |text: String| text.split_once('\n').is_some_and(|(_, rest)| signed(name, rest) == text);
    !path.is_symlink() && fs::read_to_string(path).is_ok_and(is_signed)
}

/// A file of the user's that `text` would replace or hide as the `hosts.toml` of the registry `name`, or be hidden by.
fn conflict(directory: &Path, name: &str, text: &str) -> Option<PathBuf> {
    let is_in_the_way = |path: &PathBuf| match path.extension().and_then(|extension| extension.to_str()) {
        // containerd reads certificates in Docker's layout only where there is no `hosts.toml`.
        Some("crt" | "cert") => !text.contains(&*path.to_string_lossy()),
        _ => path.ends_with(HOSTS) && !is_ours(path, name),
    };
    let mut entries = fs::read_dir(directory.join(name)).into_iter().flatten().flatten().map(|entry| entry.path());
    // containerd prefers this spelling of a port.
    let preferred = name.rsplit_once(':').map(|(host, port)| directory.join(format!("{host}_{port}_")));
    let link = Some(directory.join(name)).filter(|path| path.is_symlink());
    preferred.filter(|path| path.exists()).or(link).or_else(|| entries.find(is_in_the_way))
}

/// The directory for Rudder's files, if it has any.
fn directory_for(wanted: &BTreeMap<String, String>) -> anyhow::Result<Option<PathBuf>> {
    if wanted.is_empty() {
        return Ok(None);
    }
    let config = files::read_if_exists(Path::new(CONFIG))?;
    dump().and_then(|dump| hosts_directory(&dump, config.as_deref())).context("--registries").map(Some)
}

fn check_registry(directory: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    let Some(path) = conflict(directory, name, text) else { return Ok(()) };
    bail!("--registries: {} is not Rudder's: move it away, or leave that registry out", path.display())
}

/// Refuses what would need a change to the user's own files.
pub fn check(registries: &Registries) -> anyhow::Result<()> {
    let wanted = registries.hosts_files();
    let Some(directory) = directory_for(&wanted)? else { return Ok(()) };
    wanted.iter().try_for_each(|(name, text)| check_registry(&directory, name, text))
}

/// Writes the files, and removes those of an earlier configuration. containerd reads them at each pull.
pub fn install(registries: &Registries) -> anyhow::Result<()> {
    let wanted = registries.hosts_files();
    let Some(directory) = directory_for(&wanted)? else {
        // Asking containerd for its directory takes a moment, for which most starts need not wait.
        tokio::task::spawn_blocking(|| uninstall().inspect_err(|error| tracing::warn!("{error:#}")));
        return replace_files(Path::new(DIRECTORY), &BTreeMap::new());
    };
    replace_files(&directory, &wanted)
}

/// Removes Rudder's `hosts.toml` files.
pub fn uninstall() -> anyhow::Result<()> {
    let dump = dump().unwrap_or_default();
    let mut directories = config_path(&dump).unwrap_or(DIRECTORY).split(':');
    directories.try_for_each(|directory| replace_files(Path::new(directory), &BTreeMap::new()))
}

fn replace_files(directory: &Path, wanted: &BTreeMap<String, String>) -> anyhow::Result<()> {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path().join(HOSTS);
        let name = entry.file_name().to_string_lossy().into_owned();
        if !wanted.contains_key(&name) && is_ours(&path, &name) {
            files::remove(&path)?;
            // A directory with certificates in it stays.
            let _ = fs::remove_dir(entry.path());
        }
    }
    for (name, text) in wanted {
        if let Err(error) = check_registry(directory, name, text) {
            tracing::warn!("{error}");
            continue;
        }
        let path = directory.join(name).join(HOSTS);
        let text = signed(name, text);
        if files::read_if_exists(&path)?.as_ref() != Some(&text) {
            files::write(&path, &text, 0o644)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const OLD: &str = "[plugins.\"io.containerd.grpc.v1.cri\".registry]";
    const NEW: &str = "[plugins.\"io.containerd.cri.v1.images\".registry]";

    /// The layout of containerd 2's dump.
    fn dump_with(path: &str) -> String {
        format!(
            "version = 3\n[plugins]\n  [plugins.'io.containerd.cri.v1.images'.registry]\n    config_path = '{path}'\n  \
             [plugins.'io.containerd.transfer.v1.local']\n    config_path = '/other'\n"
        )
    }

    #[test]
    fn the_lines_to_add_fit_the_version_of_the_file() {
        assert_eq!(hosts_directory(&dump_with("/a"), None).unwrap(), Path::new("/a"));
        let has_table = "version = 3\n[plugins.'io.containerd.cri.v1.images'.registry] # mine\n";
        for (path, config, start, lines) in [
            ("", None, "Create", format!("version = 3\n{NEW}\n  config_path = \"{DIRECTORY}\"")),
            ("", Some("version = 2 # old"), "Add", format!("{OLD}\n  config_path = \"{DIRECTORY}\"")),
            ("", Some("#version = 2\n"), "Add", format!("{NEW}\n  config_path = \"{DIRECTORY}\"")),
            ("/a:/b", Some(has_table), "in line 2 of", format!("{NEW}\n  config_path = \"/a\"")),
        ] {
            let error = hosts_directory(&dump_with(path), config).unwrap_err().to_string();
            assert!(error.contains(start) && error.split("\n\n").nth(1) == Some(&lines), "{error}");
        }
        assert_eq!(table_version("version = 2\n", "#version = 2\n"), "1");
        let legacy = dump_with("") + "[plugins.'io.containerd.cri.v1.images'.registry.mirrors.'docker.io']";
        assert!(hosts_directory(&legacy, None).unwrap_err().to_string().contains("has registry.mirrors"));
    }

    #[test]
    fn files_of_the_user_are_not_replaced_removed_or_hidden() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let wanted = ["ours", "edited"].map(|name| (name.to_owned(), "[host]\n".to_owned()));
        replace_files(root, &wanted.into()).unwrap();
        let ours = fs::read_to_string(root.join("ours/hosts.toml")).unwrap();
        let edited = fs::read_to_string(root.join("edited/hosts.toml")).unwrap() + "# mine\n";
        let users = [
            ("copied", "copied/hosts.toml", ours.as_str()),
            ("edited", "edited/hosts.toml", edited.as_str()),
            ("docker", "docker/ca.crt", "PEM"),
            ("port:5000", "port_5000_/hosts.toml", "# mine"),
        ];
        for (name, file, text) in users {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), text).unwrap();
            assert!(conflict(root, name, "").is_some(), "{name}");
        }
        symlink("ours", root.join("alias")).unwrap();
        fs::create_dir(root.join("link")).unwrap();
        symlink("/nonexistent", root.join("link/hosts.toml")).unwrap();
        assert!(["alias", "link"].iter().all(|name| conflict(root, name, "").is_some()));
        assert!(["ours", "new"].iter().all(|name| conflict(root, name, "").is_none()));
        assert_eq!(conflict(root, "docker", &format!("ca = \"{}/docker/ca.crt\"", root.display())), None);

        let names = users.iter().map(|(name, ..)| *name).chain(["link", "ours", "unaffected"]);
        replace_files(root, &names.map(|name| (name.to_owned(), "[host]\n".to_owned())).collect()).unwrap();
        assert!(root.join("unaffected/hosts.toml").exists() && !root.join("docker/hosts.toml").exists());

        replace_files(root, &BTreeMap::new()).unwrap();
        assert!(!root.join("ours").exists() && root.join("link/hosts.toml").is_symlink());
        for (_, file, text) in users {
            assert_eq!(fs::read_to_string(root.join(file)).unwrap(), text);
        }
    }
}
