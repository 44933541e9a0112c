//! The configuration file. Its keys become further flags of the command line, unless a flag or a variable sets them.
//!
//! [`keys`] derives the keys from the flags, and [`files`] finds and merges the file and its drop-ins. This module
//! remembers the files of the process, so that an error can name its line.

pub mod files;
pub mod keys;

use std::{
    collections::BTreeSet,
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use host::directory;

use self::{files::Files, keys::Given};
use crate::{mistakes::Mistakes, options::notifications::URL_KEYS, parts::BadSetting, yaml::Place};

/// The files of this process, with the settings that it took from them.
static IN_USE: OnceLock<Files> = OnceLock::new();

/// Makes these the files that the functions below speak of. Later calls have no effect.
pub fn put_in_use(files: Files) {
    IN_USE.get_or_init(|| files);
}

/// The first value that the files give a key.
pub fn value(key: &str) -> Option<&'static str> {
    match &IN_USE.get()?.settings.get(key)?.given {
        Given::Values(values) => Some(values.first()?.0.as_str()),
        _ => None,
    }
}

/// The file that `--config` names.
pub fn given() -> Option<&'static Path> {
    IN_USE.get()?.given.as_deref()
}

/// The files that this process has read.
pub fn paths() -> impl Iterator<Item = &'static Path> {
    IN_USE.get().into_iter().flat_map(|files| &files.paths).map(PathBuf::as_path)
}

/// An error's message. If it is about a flag that a file has set, it starts with the file and the line.
pub fn describe(error: &anyhow::Error) -> String {
    IN_USE.get().map_or_else(|| format!("{error:#}"), |files| locate(files, error))
}

pub fn locate(files: &Files, error: &anyhow::Error) -> String {
    if let Some(several) = error.chain().next().and_then(|outermost| outermost.downcast_ref::<Mistakes>()) {
        return several.lines(|error| locate(files, error));
    }
    let message = format!("{error:#}");
    let place = || -> Option<&Place> {
        let name = message.strip_prefix("--")?.split([' ', ':', '=']).next()?;
        let setting = files.settings.get(name)?;
        let item = error.downcast_ref::<BadSetting>().and_then(|bad| bad.item.as_ref());
        let Given::Values(values) = &setting.given else { return Some(&setting.place) };
        let is_meant = |value: &String| item.map_or_else(|| message.contains(value), |item| item == value);
        Some(values.iter().rfind(|(value, _)| is_meant(value)).map_or(&setting.place, |(_, place)| place))
    };
    match place() {
        Some(place) => format!("{place}: {}", &message[2..]),
        None => format!("{message}{}", mentions(files, &message).unwrap_or_default()),
    }
}

/// Says where the files set the flags that a message names.
pub fn mentions(files: &Files, message: &str) -> Option<String> {
    let words = message.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    let names: BTreeSet<&str> = words.filter_map(|word| word.strip_prefix("--")).collect();
    let place = |name: &str| Some(format!("{name} is set at {}", files.settings.get(name)?.place));
    let places: Vec<String> = names.into_iter().filter_map(place).collect();
    (!places.is_empty()).then(|| format!(" ({})", places.join(", ")))
}

/// Warns about files that other users can change, and about credentials that they can read.
pub fn warn_about_permissions() {
    for argument in env::args_os() {
        let name = argument.to_str().and_then(|argument| argument.strip_prefix("--")?.split('=').next());
        if let Some(name) = name.filter(|name| URL_KEYS.contains(name)) {
            tracing::warn!("--{name} is a credential, and all users can read a command line: move it to config.yaml");
        }
    }
    let Some(files) = IN_USE.get() else { return };
    for path in &files.paths {
        if fs::metadata(path).is_ok_and(|found| found.is_file() && !directory::is_roots_alone(&found)) {
            tracing::warn!("users other than root can change {}, and so take over this machine", path.display());
        }
    }
    let secrets = URL_KEYS.into_iter().chain(["token"]).filter_map(|key| Some(files.settings.get(key)?.place.clone()));
    let logins = match files.settings.get("registries").map(|setting| &setting.given) {
        Some(Given::Document(registries)) => registries.get("configs").and_then(|node| node.entries("").ok()),
        _ => None,
    };
    let logins = logins.into_iter().flatten().filter_map(|(_, config)| Some(config.get("auth")?.place.clone()));
    for place in logins.chain(secrets) {
        if fs::metadata(&*place.file).is_ok_and(|found| found.permissions().mode() & 0o004 != 0) {
            tracing::warn!("{place} has a credential, and the file is readable by all users: chmod 600 it");
        }
    }
}
