//! Verifies a series in a bucket with one of its files on the disk at a time.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use anyhow::ensure;
use offline::{
    backup::{
        BackupError,
        catalog::Catalog,
        verify::{Verified, verify_fetching},
    },
    import::Progress,
};
use target::s3::Objects;
use tokio::runtime::Handle;

use super::uploaded::UploadedSeries;

/// Frees the unfinished log segments that a catalog of downloaded files was read from.
pub fn remove_logs(catalog: &Catalog) -> io::Result<()> {
    let chains = catalog.members.iter().flat_map(|member| &member.chains);
    chains.flat_map(|chain| &chain.segments).try_for_each(|segment| remove(&segment.path))
}

/// `catalog` is that of the series' [index](UploadedSeries::fetch_index). A failed download is an error, and no
/// problem of the backups. It blocks.
pub fn run(
    bucket: &impl Objects,
    stored: &UploadedSeries,
    catalog: &Catalog,
    progress: &Progress,
) -> anyhow::Result<Verified> {
    let mut present: Option<PathBuf> = None;
    let mut exchange = |path: &Path| {
        present.take().map_or(Ok(()), fs::remove_file)?;
        // The verification names a file that the bucket lacks.
        let file = path.strip_prefix(&catalog.dir).ok().and_then(Path::to_str);
        if let Some(file) = file.filter(|file| stored.files.contains_key(*file)) {
            Handle::current().block_on(download(bucket, stored, &catalog.dir, file))?;
            present = Some(path.to_owned());
        }
        anyhow::Ok(())
    };
    let mut fetch = |path: &Path| exchange(path).map_err(|error| BackupError::Refused(format!("{error:#}")));
    let verified = verify_fetching(catalog, progress, &mut fetch)?;
    present.map_or(Ok(()), fs::remove_file)?;
    Ok(verified)
}

async fn download(bucket: &impl Objects, stored: &UploadedSeries, dir: &Path, file: &str) -> anyhow::Result<()> {
    let bytes = stored.files[file].iter().map(|(offset, length)| offset.saturating_add(*length)).max().unwrap_or(0);
    let space = rustix::fs::statvfs(dir)?;
    // The server may keep its store on this disk.
    ensure!(
        bytes <= space.f_bavail.saturating_mul(space.f_frsize) / 2,
        "{file} has {} MiB, over half of the free space in --data-dir: free some, or verify on another machine",
        bytes >> 20
    );
    stored.download(bucket, dir, file).await?;
    // The last piece of a log may have grown since the catalog was read.
    let downloaded = File::options().write(true).open(dir.join(file))?;
    Ok(downloaded.set_len(bytes.min(downloaded.metadata()?.len()))?)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
