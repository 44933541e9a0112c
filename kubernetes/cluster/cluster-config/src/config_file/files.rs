//! Reads the configuration file and its drop-ins, and merges them into one value for each key.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail};

use super::keys::{Key, Setting};
use crate::{
    mistakes::Mistakes,
    spelling,
    yaml::{self, Node},
};

pub(crate) const DEFAULT: &str = "/etc/rudder/config.yaml";
const K3S_GUIDE: &str = "/usr/share/doc/rudder/from-k3s-or-kubeadm.md";

#[derive(Default)]
pub struct Files {
    /// The value of `--config`, as an absolute path.
    pub given: Option<PathBuf>,
    /// The files that were read, in order.
    pub paths: Vec<PathBuf>,
    pub settings: BTreeMap<String, Setting>,
}

/// The main file, then the drop-ins by name. Hidden files and editors' or dpkg's copies are not drop-ins.
fn paths(given: Option<&Path>) -> anyhow::Result<Vec<PathBuf>> {
    let main = given.unwrap_or(Path::new(DEFAULT));
    // A dangling link and a file that this user cannot see are errors, since the settings in them would be lost.
    let is_absent = fs::symlink_metadata(main).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    let mut directory = main.as_os_str().to_owned();
    directory.push(".d");
    let listed = fs::read_dir(&directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match listed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.with_context(|| directory.display().to_string())?,
    };
    paths.retain(|path| {
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        !is_hidden && path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
    });
    paths.sort();
    let misnamed = main.with_extension("yml");
    if is_absent && misnamed.exists() {
        bail!("{} is not read: rename it to {}", misnamed.display(), main.display());
    }
    if !is_absent || given.is_some() && paths.is_empty() {
        paths.insert(0, main.to_owned());
    }
    Ok(paths)
}

impl Files {
    /// `given` is the value of `--config`. Without it, the default file need not exist. Only the values of keys that
    /// are used are read. An unknown key is always an error, since it may be a misspelt `data-dir`.
    pub fn read(given: Option<&Path>, keys: &[Key], is_used: impl Fn(&Key) -> bool) -> anyhow::Result<Self> {
        let mut files =
            Self { given: given.map(std::path::absolute).transpose()?, paths: paths(given)?, ..Self::default() };
        let names = || keys.iter().map(|key| key.name.as_str());
        let mut errors = Vec::new();
        let mut has_foreign_key = false;
        for path in files.paths.clone() {
            for (written, node) in yaml::read(&path)?.entries("the configuration")? {
                let name = written.strip_suffix('+').unwrap_or(written);
                match keys.iter().find(|key| key.name == name) {
                    Some(key) if is_used(key) => errors.extend(files.set(key, node, name != written).err()),
                    Some(_) => {}
                    None if spelling::closest(name, names()).is_some() => {
                        errors.push(anyhow!("{}: {}", node.place, yaml::unknown("key", name, names())));
                    }
                    None => {
                        errors.push(anyhow!("{}: unknown key {}", node.place, yaml::shown(name)));
                        has_foreign_key = true;
                    }
                }
            }
        }
        if has_foreign_key {
            let valid = Vec::from_iter(BTreeSet::from_iter(names())).join(", ");
            errors.push(anyhow!("the valid keys are {valid}. {K3S_GUIDE} translates those of k3s"));
        }
        Mistakes::check(errors)?;
        Ok(files)
    }

    fn set(&mut self, key: &Key, node: &Node, is_appended: bool) -> anyhow::Result<()> {
        let name = &key.name;
        if is_appended && !key.is_collection() {
            bail!("{}: {name} has a single value, so + cannot add to it", node.place);
        }
        match (key.read(node)?, self.settings.get_mut(name)) {
            (Some(setting), Some(earlier)) if is_appended => earlier.append(setting),
            (Some(setting), _) => drop(self.settings.insert(name.clone(), setting)),
            (None, _) if is_appended => {}
            (None, _) => drop(self.settings.remove(name)),
        }
        Ok(())
    }
}
