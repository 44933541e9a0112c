//! The generations of a volume on a real file system: the layouts of earlier releases, copies and empty directories.

use std::process::Command;

use local_volume::{
    disk::Source,
    generation::{Generation, Id, Located},
    layout::Spot,
    origin::Origin,
    resolve::{Pointer, resolve},
};
use rustix::fs::{XattrFlags, lsetxattr};
use tempfile::TempDir;

use super::*;

const VOLUME: &str = "pvc-1";

/// Each directory has a file with its own name.
fn root_with(names: &[&str]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for name in [TRASH].iter().chain(names) {
        fs::create_dir(root.path().join(name)).unwrap();
    }
    names.iter().for_each(|name| fs::write(root.path().join(name).join("file"), name).unwrap());
    root
}

fn first(is_recorded: bool) -> Pointer {
    let to = Located { generation: Generation::first(VOLUME, "a"), node: "a".into() };
    Pointer { to, is_recorded, origin: Origin::default() }
}

/// What a pod finds in its file, or why it does not start.
fn mount(root: &Path, pointer: &Pointer) -> Result<String, String> {
    Root(root).with_disk(VOLUME, "a", |disk| disk.activate(pointer, "data")).map_err(|error| error.to_string())?;
    Ok(fs::read_to_string(root.join(VOLUME).join("file")).unwrap_or_default())
}

fn held(root: &Path) -> Vec<local_volume::held::Held> {
    Root(root).with_disk(VOLUME, "a", |disk| Ok(disk.held())).unwrap()
}

/// What the servers do for `rudder volume choose`, and for a copy.
fn choose(root: &Path, pointer: &Pointer, chosen: Id) -> Pointer {
    let generation = Generation { id: Id::random(), ..Generation::default() };
    let directory = held(root).iter().find(|held| held.generation.id == chosen).unwrap().directory().unwrap();
    let install = |disk: &mut Disk| disk.install(pointer, generation, Source::Existing(directory));
    let generation = Root(root).with_disk(VOLUME, "a", install).unwrap();
    Pointer { to: Located { generation, node: "a".into() }, is_recorded: true, ..pointer.clone() }
}

fn sh(directory: &Path, script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).current_dir(directory).status().unwrap().success(), "{script}");
}

#[test]
fn the_directories_of_an_earlier_release_keep_their_ids_when_the_record_is_written() {
    let former =
        ["pvc-1.before-restore-20260101T000000Z", ".trash/pvc-1.5.60.replaced", ".trash/pvc-1.6.60.superseded"];
    for own in [VOLUME, ".trash/pvc-1.7.60"] {
        let root = root_with(&[&former[..], &[own]].concat());
        let root = root.path();
        let ids = || held(root).iter().map(|held| held.generation.id).collect::<std::collections::BTreeSet<_>>();
        let before = ids();
        assert_eq!(before.len(), 4);
        // The first attempt was interrupted while it wrote the record.
        Root(root).create_private(RECORDS).unwrap();
        fs::write(root.join("generations/.pvc-1.json.new"), "{").unwrap();
        for is_recorded in [false, true] {
            assert_eq!(mount(root, &first(is_recorded)).as_deref(), Ok(own));
            assert_eq!(ids(), before);
        }
    }
}

#[test]
fn what_an_earlier_release_has_moved_or_replaced_is_used_only_by_choice() {
    for name in ["pvc-1.before-restore-20260101T000000Z", ".trash/pvc-1.5.60.replaced", ".trash/pvc-1.6.60.superseded"]
    {
        let root = root_with(&[name]);
        let root = root.path();
        let id = held(root)[0].generation.id;
        assert!(mount(root, &first(false)).unwrap_err().contains(&id.to_string()));
        assert_eq!(mount(root, &choose(root, &first(false), id)).as_deref(), Ok(name));
    }
}

#[test]
fn the_mark_of_release_0_4_still_tells_an_outdated_directory_and_a_drills() {
    for (restore, generation, is_used) in [("1", 2, true), ("1", 1, false), ("9", 2, false)] {
        let root = root_with(&[VOLUME]);
        let root = root.path();
        let inode = root.join(VOLUME).metadata().unwrap().ino();
        let mark =
            format!(r#"{{"volume":"pvc-1","inode":{inode},"mark":{{"restore":{restore},"generation":{generation}}}}}"#);
        lsetxattr(root.join(VOLUME), MARK_ATTRIBUTE, mark.as_bytes(), XattrFlags::empty()).unwrap();
        let pointer = Pointer { origin: Origin { restores: vec![1], generation: 2, is_trial: false }, ..first(false) };
        assert_eq!(mount(root, &pointer).is_ok(), is_used);
        assert!(mount(root, &choose(root, &pointer, pointer.to.generation.id)).is_ok());
    }
}

#[test]
fn a_copy_of_the_disk_is_the_same_volume_and_its_original_no_longer_is() {
    for content in ["touch pvc-1/file", "rm pvc-1/file"] {
        let old = root_with(&[VOLUME]);
        let new = tempfile::tempdir().unwrap();
        sh(old.path(), content);
        let text = mount(old.path(), &first(false));
        sh(old.path(), &format!("cp -a * {}", new.path().display()));
        let found = resolve(&first(true), &held(new.path())).usable().unwrap().clone();
        assert!(found.data.unwrap().is_copy && mount(new.path(), &first(true)).is_err());
        let pointer = choose(new.path(), &first(true), found.generation.id);
        assert_eq!(mount(new.path(), &pointer), text);
        assert!(mount(old.path(), &pointer).unwrap_err().contains("is not the claim's generation"));
    }
}

#[test]
fn an_empty_directory_in_the_place_of_data_is_no_volume() {
    for loss in ["mv pvc-1 elsewhere", "mv pvc-1 elsewhere; rm -r generations"] {
        let root = root_with(&[VOLUME]);
        let root = root.path();
        mount(root, &first(false)).unwrap();
        sh(root, &format!("{loss}; mkdir -p pvc-1/lost+found"));
        assert!(mount(root, &first(true)).unwrap_err().contains("--empty"));
        sh(root, "rm -r pvc-1; mv elsewhere pvc-1");
        assert_eq!(mount(root, &first(true)).as_deref(), Ok(VOLUME));
    }
}

#[test]
fn a_directory_stays_its_generation_when_the_remover_or_a_person_renames_it() {
    let root = root_with(&[VOLUME, "pvc-1.before-restore-T"]);
    let root = root.path();
    let other = held(root)[1].generation.id;
    let pointer = choose(root, &first(false), other);
    sh(root, "mv pvc-1 .trash/pvc-1.1.60; mv pvc-1.before-restore-* pvc-1");
    assert!(matches!(resolve(&pointer, &held(root)).usable().unwrap().spot(), Some(Spot::Trash { .. })));
    assert_eq!(mount(root, &pointer).as_deref(), Ok("pvc-1.before-restore-T"));
    assert_eq!(held(root).iter().filter(|held| held.spot() == Some(Spot::Aside)).count(), 1);
}

#[test]
fn a_damaged_record_is_not_taken_for_a_missing_one() {
    let root = root_with(&[VOLUME]);
    mount(root.path(), &first(false)).unwrap();
    fs::write(root.path().join("generations/pvc-1.json"), "").unwrap();
    assert!(mount(root.path(), &first(false)).unwrap_err().contains("pvc-1.json is damaged"));
}
