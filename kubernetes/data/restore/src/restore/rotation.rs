//! Keeps `--from` and `--from-server` from undoing a rotation unnoticed: a series has no keys from after its end.

use std::path::{Path, PathBuf};

use anyhow::bail;
use backup::collection::{Collection, Series};
use credentials::key_files::KeyFiles;
use target::{keys::Keys, series, source::SourceOptions};

/// The backups that are read, with those beside them and in the data directory. None if that adds nothing. An error is
/// only a warning, since the flags are also the way around series that cannot be read.
pub async fn all_backups(source: &SourceOptions) -> Option<Collection> {
    let mut from: Vec<String> = source.from.iter().map(|place| series::place_of(place).to_owned()).collect();
    let own = source.data_dir().backups();
    if !from.is_empty() && own.is_dir() {
        from.push(own.display().to_string());
    }
    if from == source.from && source.from_server.is_none() {
        return None;
    }
    let all = Collection::open(&SourceOptions { from, from_server: None, ..source.clone() }, true).await;
    all.inspect_err(|error| println!("WARNING: a later rotation of the keys may be undone: {error:#}")).ok()
}

/// The series in `all` that are of the same cluster as `own`.
pub fn of_same_cluster<'a>(all: Option<&'a Collection>, own: &Series) -> Vec<&'a Series> {
    let cluster = |series: &Series| series.info.as_ref().map(|info| info.cluster.clone());
    all.into_iter().flat_map(|all| &all.series).filter(|other| cluster(other) == cluster(own)).collect()
}

/// Fails if one of `others` has keys that replaced those of `file`, which are unpacked in `pki`. The user decides,
/// since the rotation may have been a drill's.
pub fn check_is_kept(file: &Path, pki: &Path, others: &[&Series], passphrase: Option<&str>) -> anyhow::Result<()> {
    let own = KeyFiles::read(pki)?;
    let mut later = Vec::new();
    for (index, other) in others.iter().enumerate() {
        let read = || -> anyhow::Result<(PathBuf, KeyFiles)> {
            let path = other.keys()?;
            let unpacked = pki.with_extension(index.to_string());
            Keys::load(&path, passphrase)?.write_pki(&unpacked)?;
            Ok((path, KeyFiles::read(&unpacked)?))
        };
        match read() {
            Ok((path, keys)) if keys.state.generation > own.state.generation && keys.files != own.files => {
                later.push((keys.state.generation, path, &other.place));
            }
            Ok(_) => {}
            Err(error) => println!("WARNING: a later rotation of the keys may be undone: {}", other.explain(&error)),
        }
    }
    let Some((_, path, place)) = later.into_iter().max() else { return Ok(()) };
    bail!(
        "the keys were rotated after these backups, in {place}\n\
         To keep the rotation, add --keys {}\n\
         To undo it, which makes revoked credentials valid again, add --keys {}",
        series::name(&path),
        series::name(file)
    )
}
