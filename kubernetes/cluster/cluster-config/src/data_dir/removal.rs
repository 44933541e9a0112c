//! Deletes the cluster's data from a data directory, and nothing that Rudder did not create.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use credentials::key_files::{self, ENCRYPTION_FILE};
use host::files;

use super::{DataDir, FORMER_STORE, REPLACED_PKI};

/// A member's directory has at least one of these, also after an interrupted start or reset.
const MEMBER_ENTRIES: [&str; 5] = ["identity", "lock", "rudder-cluster", "store", "wal"];

pub fn remove_data(data_dir: &DataDir) -> anyhow::Result<()> {
    // The Secrets in an external store outlive the reset, and only this file has their keys.
    let keys = data_dir.pki().join(ENCRYPTION_FILE);
    let keeps_keys = keys.exists() && data_dir.external_store_marker().exists();
    if keeps_keys {
        println!("kept {}, which decrypts the Secrets in the external store", keys.display());
    } else {
        remove(&data_dir.external_store_marker())?;
    }
    for entry in store_entries(&data_dir.store())? {
        host::tree::remove_tree(&entry)?;
    }
    remove_if_empty(&data_dir.store());
    if data_dir.upgrades().exists() {
        host::tree::remove_tree(&data_dir.upgrades())?;
    }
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

/// What Rudder has created in a store's directory, which may be a disk with other files, or a link to one.
pub fn store_entries(store: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut own = Vec::new();
    for entry in entries(store)?.into_iter().filter(|entry| !entry.is_file()) {
        let is_numbered = |rest: &str| rest.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok());
        let usual: &[&str] = match name(&entry) {
            // The files of an etcd that the store has not taken over.
            "member" if entry.join("snap/db").exists() && !store.join("pintle").exists() => continue,
            "member" | FORMER_STORE => &MEMBER_ENTRIES,
            other if other.strip_prefix(FORMER_STORE).is_some_and(is_numbered) => &MEMBER_ENTRIES,
            "pintle" => &["member"],
            "recovery" => &["old", "new", "snapshot.db"],
            _ => continue,
        };
        let found = entries(&entry)?;
        if found.is_empty() || found.iter().any(|path| usual.contains(&name(path))) {
            own.push(entry);
        }
    }
    Ok(own)
}

/// Removes a file, and the temporary one that a crash may have left with a key in it.
fn remove(file: &Path) -> Result<(), files::Error> {
    files::remove(&atomic_file::temporary_path(file))?;
    files::remove(file)
}

/// A directory that still holds something, or is a mount point or a link, stays.
pub fn remove_if_empty(directory: &Path) {
    let _ = fs::remove_dir(directory);
}

/// The entries of a directory, sorted. A missing directory has none.
pub fn entries(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match paths {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        paths => paths.with_context(|| directory.display().to_string())?,
    };
    paths.sort();
    Ok(paths)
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
            files::write(&atomic_file::temporary_path(file), "key", 0o600).unwrap();
        }
        let kept = [".mine.key.new", "ca.key.new", ENCRYPTION_FILE].map(|name| pki.join(name));
        for file in kept.iter().chain([&data_dir.external_store_marker()]) {
            fs::write(file, "").unwrap();
        }

        remove_data(&data_dir).unwrap();
        assert_eq!(entries(&pki).unwrap(), kept);
        assert_eq!(entries(data_dir.path()).unwrap(), [pki, data_dir.external_store_marker()]);
    }

    #[test]
    fn directories_that_only_have_the_names_of_the_stores_stay() {
        let own_among = |files: &[&str]| {
            let store = tempfile::tempdir().unwrap();
            files.iter().for_each(|file| files::write(&store.path().join(file), "", 0o600).unwrap());
            Vec::from_iter(store_entries(store.path()).unwrap().iter().map(|entry| name(entry).to_owned()))
        };
        let own = ["former-2/identity", "member/identity", "recovery/old/member/identity"];
        assert_eq!(own_among(&own), ["former-2", "member", "recovery"]);
        let others = ["former/photo", "member/snap/db", "member/wal/0.wal", "recovery/codes.txt", "former-2"];
        assert_eq!(own_among(&others), [""; 0]);
        assert_eq!(own_among(&["member/snap/db", "member/wal/0.wal", "pintle/member/identity"]), ["member", "pintle"]);
    }
}
