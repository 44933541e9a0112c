//! Chooses and unpacks the keys of a restore. A series has no keys from after its end, so `--from` and `--from-server`
//! must not undo a rotation unnoticed.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use backup::collection::{Collection, Series};
use credentials::{
    certificates,
    encryption::Decryptor,
    key_files::{self, KeyFiles},
};
use target::{
    keys::{self, Keys},
    series,
    source::SourceOptions,
};

use super::Options;

/// Unpacks the keys of the `newest` series, or those of `--keys`, into the new directory `pki`. It also returns the
/// advice for keys that turn out to be incomplete.
pub async fn unpack(
    options: &Options,
    backups: &Collection,
    newest: &Series,
    pki: &Path,
) -> anyhow::Result<(Decryptor, String)> {
    let all = all_backups(&options.source).await;
    let others = of_same_cluster(all.as_ref(), newest);
    let mut known: Vec<&Series> = vec![newest];
    known.extend(of_same_cluster(Some(backups), newest));
    known.extend(others.iter().copied());
    let file = match &options.keys {
        Some(name) if !name.exists() => {
            let mut paths = known.iter().map(|other| other.dir.join(name));
            paths.find(|path| path.exists()).unwrap_or_else(|| name.clone())
        }
        Some(path) => path.clone(),
        None => newest.keys().map_err(|error| anyhow!("{error:#}{}", other_keys(&known)))?,
    };
    let passphrase = keys::read_passphrase(options.source.storage.backup_passphrase_file.as_deref())?;
    // A server saves its `pki` also when that is damaged. The user decides, since earlier keys may have been revoked.
    let earlier = keys::versions(&newest.dir)?.into_iter().rfind(|other| series::name(other) < series::name(&file));
    let advice = |path: PathBuf| format!("\nTo try the keys before these, add --keys {}", series::name(&path));
    let earlier_keys = earlier.map(advice).unwrap_or_default();
    let opened = open_keys(&file, passphrase.as_deref(), pki).await;
    let decryptor = opened.map_err(|error| anyhow!("{}{earlier_keys}", newest.explain(&error)))?;
    if options.keys.is_none() && !others.is_empty() {
        check_is_kept(&file, pki, &others, passphrase.as_deref())?;
    }
    Ok((decryptor, earlier_keys))
}

/// Unpacks saved keys into the new directory `pki`, and checks that a server can use them.
async fn open_keys(file: &Path, passphrase: Option<&str>, pki: &Path) -> anyhow::Result<Decryptor> {
    Keys::load(file, passphrase)?.write_pki(pki).with_context(|| pki.display().to_string())?;
    key_files::recover(pki)?;
    certificates::Keys::open(pki).context("the keys in the backup cannot be used")?;
    Decryptor::open(pki).await
}

/// A line that names the newest keys of any series. One that began without its passphrase file has none of its own.
fn other_keys(all: &[&Series]) -> String {
    let newest = all.iter().filter_map(|other| other.keys().ok()).map(|path| series::name(&path).to_owned()).max();
    newest.map_or_else(String::new, |name| format!("\nTo try the keys of another series, add --keys {name}"))
}

/// The backups that are read, with those beside them and in the data directory. None if that adds nothing. An error is
/// only a warning, since the flags are also the way around series that cannot be read.
async fn all_backups(source: &SourceOptions) -> Option<Collection> {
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
fn of_same_cluster<'a>(all: Option<&'a Collection>, own: &Series) -> Vec<&'a Series> {
    let cluster = |series: &Series| series.info.as_ref().map(|info| info.cluster.clone());
    all.into_iter().flat_map(|all| &all.series).filter(|other| cluster(other) == cluster(own)).collect()
}

/// Fails if one of `others` has keys that replaced those of `file`, which are unpacked in `pki`. The user decides,
/// since the rotation may have been a drill's.
fn check_is_kept(file: &Path, pki: &Path, others: &[&Series], passphrase: Option<&str>) -> anyhow::Result<()> {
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
