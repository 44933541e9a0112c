//! Deletes the cluster's data from a data directory, and nothing that Rudder did not create.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use credentials::key_files::{self, ENCRYPTION_FILE};
use host::{atomic, files};

use super::{DataDir, FORMER_STORE, REPLACED_PKI};

pub fn remove_data(data_dir: &DataDir) -> anyhow::Result<()> {
    // The Secrets in an external store outlive the reset, and only this file has their keys.
    let keys = data_dir.pki().join(ENCRYPTION_FILE);
    let keeps_keys = keys.exists() && data_dir.external_store_marker().exists();
    if keeps_keys {
        println!("kept {}, which decrypts the Secrets in the external store", keys.display());
    } else {
        remove(&data_dir.external_store_marker())?;
    }
    // The store's directory may be a disk of its own, or a link to one.
    let is_store = |entry: &&PathBuf| match name(entry).split_once('-') {
        Some((prefix, number)) => prefix == FORMER_STORE && number.parse::<u32>().is_ok(),
        None => ["member", "pintle", FORMER_STORE, "recovery"].contains(&name(entry)),
    };
    for entry in entries(&data_dir.store())?.iter().filter(is_store) {
        kubelet::remove_tree(entry)?;
    }
    remove_if_empty(&data_dir.store());
    for file in data_dir.store_tls() {
        remove(&file)?;
        file.parent().into_iter().for_each(remove_if_empty);
    }
    // A `pki` that is a link points to an authority that the administrator supplied, so it is kept.
    let is_pki =
        |path: &&PathBuf| !path.is_symlink() && (**path == data_dir.pki() || name(path).starts_with(REPLACED_PKI));
    for pki in entries(data_dir.path())?.iter().filter(is_pki) {
        let is_ours = |file: &&PathBuf| {
            // A crash can leave a key in `.NAME.new`.
            let name = name(file);
            let name = name.strip_prefix('.').and_then(|name| name.strip_suffix(".new")).unwrap_or(name);
            key_files::is_key_file(name) && !(keeps_keys && **file == keys)
                || name.starts_with("kubelet-") && name.ends_with(".pem")
        };
        entries(pki)?.iter().filter(is_ours).try_for_each(|file| files::remove(file))?;
        remove_if_empty(pki);
    }
    entries(&data_dir.volume_keys())?.iter().try_for_each(|file| files::remove(file))?;
    remove_if_empty(&data_dir.volume_keys());
    data_dir.files().iter().try_for_each(|file| remove(file))?;
    Ok(())
}

/// Removes a file, and the temporary one that a crash may have left with a key in it.
fn remove(file: &Path) -> Result<(), files::Error> {
    files::remove(&atomic::temporary_path(file))?;
    files::remove(file)
}

/// A directory that still holds something, or is a mount point or a link, stays.
pub fn remove_if_empty(directory: &Path) {
    let _ = fs::remove_dir(directory);
}

pub fn entries(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    match paths {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        paths => paths.with_context(|| directory.display().to_string()),
    }
}

pub fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_writes_are_removed_and_other_files_stay() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(directory.path());
        let pki = data_dir.pki();
        let mut ours = vec![data_dir.admin_conf(), data_dir.sealing_key()];
        ours.extend(data_dir.store_tls());
        ours.extend(["ca.key", "pending.json", ENCRYPTION_FILE, "kubelet-client-1.pem"].map(|name| pki.join(name)));
        for file in &ours {
            files::write(&atomic::temporary_path(file), "key", 0o600).unwrap();
        }
        let kept = [".mine.key.new", "ca.key.new", ENCRYPTION_FILE].map(|name| pki.join(name));
        for file in kept.iter().chain([&data_dir.external_store_marker()]) {
            fs::write(file, "").unwrap();
        }

        remove_data(&data_dir).unwrap();
        let sorted = |directory: &Path| {
            let mut found = entries(directory).unwrap();
            found.sort();
            found
        };
        assert_eq!(sorted(&pki), kept);
        assert_eq!(sorted(data_dir.path()), [pki, data_dir.external_store_marker()]);
    }
}
