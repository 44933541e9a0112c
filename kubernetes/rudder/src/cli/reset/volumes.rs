//! Finds what Rudder has created in the default storage class's directory. That may be a disk, or a link to one, with
//! other files. Other provisioners also name their directories `pvc-UID`, so the name alone does not tell.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use cluster_config::data_dir::removal::{entries, name, remove_if_empty};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

const TRASH: &str = ".trash";
const WORKSPACE: &str = ".backup";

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
    /// `provisioned` has the directories that the cluster's PersistentVolumes name. They count without a mark, which
    /// releases before 0.4.0 did not set. So do all volumes in a `root` that is not shared.
    pub fn find(root: &Path, provisioned: &[PathBuf]) -> anyhow::Result<Self> {
        let mut volumes = Self::default();
        for path in entries(root)?.into_iter().filter(|path| is_volume_name(name(path))) {
            if kubelet::is_marked_volume(&path)? || provisioned.contains(&path) || !may_be_shared(root)? {
                volumes.own.push(path);
            } else {
                volumes.unknown.push(path);
            }
        }
        volumes.set_aside = entries(root)?.into_iter().filter(|path| is_set_aside_name(name(path))).collect();
        volumes.trash = matching(&root.join(TRASH), is_trash_name)?;
        Ok(volumes)
    }

    /// What `--volumes` deletes.
    pub fn deletable(&self) -> Vec<PathBuf> {
        [&self.own[..], &self.trash].concat()
    }
}

/// Removes unfinished restores and the records of finished ones, and then Rudder's directories if they are empty.
pub fn tidy(root: &Path) -> anyhow::Result<()> {
    matching(&root.join(WORKSPACE), is_workspace_name)?.iter().try_for_each(|path| kubelet::remove_tree(path))?;
    remove_if_empty(&root.join(WORKSPACE));
    remove_if_empty(&root.join(TRASH));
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

/// The kubelet uses no trash and no workspace that is a link.
fn matching(directory: &Path, is_wanted: fn(&str) -> bool) -> anyhow::Result<Vec<PathBuf>> {
    if directory.is_symlink() || directory.is_file() {
        return Ok(Vec::new());
    }
    Ok(entries(directory)?.into_iter().filter(|path| is_wanted(name(path))).collect())
}

/// `pvc-UID`.
fn is_volume_name(name: &str) -> bool {
    name.strip_prefix("pvc-")
        .is_some_and(|uid| uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && uid.split('-').all(is_hex))
}

/// `pvc-UID.before-restore-TIME`.
fn is_set_aside_name(name: &str) -> bool {
    name.split_once(".before-restore-").is_some_and(|(volume, _)| is_volume_name(volume))
}

/// `pvc-UID.TIME.SECONDS`, with a prefix or a suffix for its state.
fn is_trash_name(name: &str) -> bool {
    let parts: Vec<&str> = name.strip_prefix("removing.").unwrap_or(name).split('.').collect();
    let ([volume, time, seconds] | [volume, time, seconds, "superseded" | "replaced"]) = parts[..] else {
        return false;
    };
    is_volume_name(volume) && time.parse::<u64>().is_ok() && seconds.parse::<u64>().is_ok()
}

fn is_workspace_name(name: &str) -> bool {
    let parts: Vec<&str> = name.split('.').collect();
    let (["tmp", node, _] | ["restored", _, node, _] | ["source", _, node]) = parts[..] else { return false };
    node.len() == 24 && is_hex(node)
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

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
    fn on_a_shared_disk_only_marked_and_provisioned_volumes_are_rudders() {
        let top = tempfile::tempdir().unwrap();
        let root = top.path().join("volumes");
        fs::create_dir(top.path().join("disk")).unwrap();
        symlink("disk", &root).unwrap();
        let [marked, earlier, foreign, renamed] = create(&root, [1, 2, 3, 4].map(volume));
        kubelet::mark_volume(&marked);
        kubelet::mark_volume(&renamed);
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
        tidy(root).unwrap();
        assert_eq!(entries(&root.join(WORKSPACE)).unwrap(), kept);

        let linked = tempfile::tempdir().unwrap();
        symlink(root.join(TRASH), linked.path().join(TRASH)).unwrap();
        assert_eq!(Volumes::find(linked.path(), &[]).unwrap(), Volumes::default());
    }
}
