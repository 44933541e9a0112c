//! Finds what Rudder has created in the default storage class's directory. That may be a disk, or a link to one, with
//! other files. Other provisioners also name their directories `pvc-UID`, so the name alone does not tell.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use cluster_config::data_dir::removal::{name, remove_if_empty};
use kubelet::{Root, Scratch};
use local_volume::{
    disk::{self, Files as _},
    layout::{RECORDS, Spot, TRASH, WORKSPACE, is_generated, record_name, volume_of_record},
};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

#[derive(Debug, Default, PartialEq)]
pub struct Volumes {
    pub own: Vec<PathBuf>,
    /// The data of deleted claims.
    pub trash: Vec<PathBuf>,
    /// They are named like Rudder's, but nothing shows that they are.
    pub unknown: Vec<PathBuf>,
    /// Directories that were in the way of a restore. Only the user removes them.
    pub set_aside: Vec<PathBuf>,
}

impl Volumes {
    /// `provisioned` has the directories that the cluster's PersistentVolumes name. They count without a record, which
    /// earlier releases did not write. So do all volumes in a `root` that is not shared.
    pub fn find(root: &Path, provisioned: &[PathBuf]) -> anyhow::Result<Self> {
        let files = Root(root);
        let mut volumes = Self::default();
        let mut all = disk::entries(&files)?;
        all.sort_by(|a, b| a.name.cmp(&b.name));
        for entry in all.into_iter().filter(|entry| is_generated(&entry.volume)) {
            let path = root.join(&entry.name);
            let is_own = || {
                let is_marked = files.stat(&entry.name)?.is_some_and(|stat| stat.is_marked);
                let is_recorded = files.read(&record_name(&entry.volume))?.is_some();
                anyhow::Ok(is_recorded || is_marked || provisioned.contains(&path) || !may_be_shared(root)?)
            };
            match entry.spot {
                Spot::Path if is_own()? => volumes.own.push(path),
                Spot::Path => volumes.unknown.push(path),
                Spot::Aside => volumes.set_aside.push(path),
                Spot::Trash { .. } | Spot::Removing => volumes.trash.push(path),
            }
        }
        Ok(volumes)
    }

    /// Gives each of Rudder's volumes a record, since the next reset has no store to ask.
    pub fn record(&self, root: &Path) {
        for volume in &self.own {
            // Without one, the next reset only keeps the directory.
            let _ = Root(root).with_disk(name(volume), "", |disk| disk.save());
        }
    }

    /// What `--volumes` deletes.
    pub fn deletable(&self) -> Vec<PathBuf> {
        [&self.own[..], &self.trash].concat()
    }
}

/// Removes unfinished downloads, and then Rudder's directories if they are empty. With `forgets`, the records of the
/// volumes without a directory go too.
pub fn tidy(root: &Path, forgets: bool) -> anyhow::Result<()> {
    let files = Root(root);
    for name in files.list(WORKSPACE)?.iter().filter(|name| Scratch::is_own_name(name)) {
        host::tree::remove_tree(&root.join(WORKSPACE).join(name))?;
    }
    let left = disk::entries(&files)?;
    for volume in files.list(RECORDS)?.iter().filter_map(|name| volume_of_record(name)) {
        if forgets && left.iter().all(|entry| entry.volume != volume) {
            files.remove_file(&record_name(volume))?;
        }
    }
    [WORKSPACE, TRASH, RECORDS].iter().for_each(|name| remove_if_empty(&root.join(name)));
    remove_if_empty(root);
    Ok(())
}

/// Whether the directory or its parent is a link or a mount point. Otherwise Rudder has created it.
fn may_be_shared(root: &Path) -> anyhow::Result<bool> {
    for path in root.ancestors().take(2) {
        let found = statx(CWD, path, AtFlags::empty(), StatxFlags::TYPE).with_context(|| path.display().to_string())?;
        // Kernels before 5.8 do not say.
        let is_known = found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT);
        if path.is_symlink() || !is_known || found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use cluster_config::data_dir::removal::entries;

    use super::*;

    const NODE: &str = "0123456789abcdef01234567";

    fn volume(number: u8) -> String {
        format!("pvc-0b5e0a52-1111-4222-8333-94444555566{number}")
    }

    fn create<const N: usize>(root: &Path, names: [String; N]) -> [PathBuf; N] {
        names.iter().for_each(|name| fs::create_dir_all(root.join(name)).unwrap());
        names.map(|name| root.join(name))
    }

    #[test]
    fn on_a_shared_disk_only_recorded_and_provisioned_volumes_are_rudders() {
        let top = tempfile::tempdir().unwrap();
        let root = top.path().join("volumes");
        fs::create_dir(top.path().join("disk")).unwrap();
        symlink("disk", &root).unwrap();
        let [marked, earlier, foreign, renamed] = create(&root, [1, 2, 3, 4].map(volume));
        Volumes { own: vec![marked.clone(), renamed.clone()], ..Volumes::default() }.record(&root);
        let copy = root.join(volume(5));
        fs::rename(renamed, &copy).unwrap();
        let set_aside = create(&root, [format!("{}.before-restore-20270102T120000Z", volume(1))]);

        let found = Volumes::find(&root, std::slice::from_ref(&earlier)).unwrap();
        assert_eq!(found.own, [marked, earlier]);
        assert_eq!(found.unknown, [foreign, copy]);
        assert_eq!(found.set_aside, set_aside);
    }

    #[test]
    fn in_rudders_own_directory_the_exact_name_decides() {
        let top = tempfile::tempdir().unwrap();
        let root = top.path().join("rudder/volumes");
        let others = [format!("{}_default_photos", volume(2)), format!("{}.old", volume(3)), "pvc-notes".into()];
        create(&root, others);
        let own = create(&root, [volume(1)]).into();
        assert_eq!(Volumes::find(&root, &[]).unwrap(), Volumes { own, ..Volumes::default() });
    }

    #[test]
    fn other_files_in_the_trash_and_the_workspace_stay() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let own = volume(1);
        let trash = [format!("{own}.1.60"), format!("{own}.2.60.replaced"), format!("removing.{own}.3.60")];
        let trash = create(&root.join(TRASH), trash);
        create(&root.join(TRASH), [own.clone(), format!("{own}.tar.gz"), "photos.1.60".into()]);
        let records = [format!("tmp.{NODE}.1"), format!("restored.{own}.{NODE}.1"), format!("source.{own}.{NODE}")];
        create(&root.join(WORKSPACE), records);
        let kept = create(&root.join(WORKSPACE), ["2026".into(), "source.tar.gz".into(), "tmp.a.b".into()]);

        assert_eq!(Volumes::find(root, &[]).unwrap().deletable(), trash);
        tidy(root, true).unwrap();
        assert_eq!(entries(&root.join(WORKSPACE)).unwrap(), kept);

        let linked = tempfile::tempdir().unwrap();
        symlink(root.join(TRASH), linked.path().join(TRASH)).unwrap();
        assert_eq!(Volumes::find(linked.path(), &[]).unwrap(), Volumes::default());
    }
}
