//! The directory of the access log. `rudder` creates and removes it, since the process lacks the privilege.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, lchown},
    path::{Path, PathBuf},
};

use super::ID;
use crate::config::Update;

/// The process owns it, since it rotates the log there.
pub const DIRECTORY: &str = "/var/log/rudder-ingress";
const FILES: [&str; 2] = ["access.log", "access.log.1"];

pub fn path() -> PathBuf {
    Path::new(DIRECTORY).join(FILES[0])
}

/// Whether the update turns the log on, for all routes or for one.
pub fn is_needed(update: &Update) -> bool {
    let mut routes = update.sites.iter().flat_map(|(_, site)| site).flat_map(|site| &site.routes);
    update.settings.as_ref().is_some_and(|it| it.has_access_log) || routes.any(|it| it.has_access_log == Some(true))
}

pub fn create() -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(DIRECTORY)?;
    lchown(DIRECTORY, Some(ID), Some(ID))
}

/// Removes the log's files, and then the directory unless it has others or is a mount point.
pub fn remove(directory: &Path) -> io::Result<()> {
    FILES.iter().try_for_each(|file| host::files::remove(&directory.join(file))).map_err(io::Error::other)?;
    let _ = fs::remove_dir(directory);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Route, Site, SiteKey};

    #[test]
    fn the_directory_is_needed_only_if_the_setting_or_a_route_asks_for_a_log() {
        let needs = |by_default, has_access_log| {
            let site = Site { routes: vec![Route { has_access_log, ..Route::default() }], ..Site::default() };
            let mut config = Config::default();
            config.sites.insert(SiteKey { port: 80, host: "a".into() }, site);
            config.settings.has_access_log = by_default;
            is_needed(&Update::between(&Config::default(), &config))
        };
        assert!(needs(true, None) && needs(false, Some(true)));
        assert!(!needs(false, None) && !needs(false, Some(false)));
    }

    #[test]
    fn a_removal_spares_other_files_and_can_be_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let other = directory.path().join("access.log.2.gz");
        FILES.map(|file| path.join(file)).iter().chain([&other]).for_each(|file| fs::write(file, "").unwrap());
        remove(path).unwrap();
        fs::remove_file(other).unwrap();
        for _ in 0..2 {
            remove(path).unwrap();
            assert!(!path.exists());
        }
    }
}
