//! Backups and restores with real workers, judged by the file system and by restic. They need root.

mod capture;
mod directory;
mod faults;
mod fixture;
mod hostile;
mod round_trip;
mod tree;
mod work;

use std::{fs, sync::Arc};

use rudder_restic::{Error, FileKind, Repository, Worker, create, unlock, worker_main};

use crate::{
    directory::Directory,
    fixture::{Fixture, PASSWORD, worker},
};

/// The other tests start this one as their worker.
#[test]
fn a_worker_that_ends_without_an_answer_is_an_error() {
    if Worker::is_this_process() {
        worker_main();
    }
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for program in ["false", "/no/such/program"] {
            let storage = Arc::new(Directory { path: "/no/such/directory".into(), syncs: false });
            let result = unlock(&Worker::new(program, &[]), storage, PASSWORD).await;
            assert!(matches!(result, Err(Error::Worker(_))), "{result:?}");
        }
    });
}

#[tokio::test]
async fn only_the_last_password_opens_a_repository() {
    let fixture = Fixture::new();
    let storage = Arc::new(fixture.storage.clone());
    fixture.repository().set_password("another").await.unwrap();
    assert!(matches!(unlock(&worker(), storage.clone(), PASSWORD).await, Err(Error::WrongPassword)));
    let (id, key) = unlock(&worker(), storage.clone(), "another").await.unwrap();
    assert_eq!((id, &key), (fixture.repository().id().await.unwrap(), &fixture.key));
    assert_eq!(format!("{key:?}"), "MasterKey(..)");
    assert!(matches!(create(&worker(), storage, PASSWORD).await, Err(Error::Exists)));
}

#[tokio::test]
async fn a_creation_can_be_repeated_unless_there_is_data() {
    let fixture = Fixture::new();
    let storage = Arc::new(fixture.storage.clone());
    fs::remove_file(fixture.storage.path.join("config")).unwrap();
    assert!(matches!(unlock(&worker(), storage.clone(), PASSWORD).await, Err(Error::NoRepository)));
    assert!(matches!(fixture.repository().snapshots().await, Err(Error::NoRepository)));

    let (_, key) = create(&worker(), storage.clone(), PASSWORD).await.unwrap();
    assert_eq!(fixture.storage.files(FileKind::Key).unwrap().len(), 1);
    assert!(matches!(fixture.repository().snapshots().await, Err(Error::WrongKey)));

    fixture.back_up_to(&Repository::new(&worker(), storage.clone(), key)).await.unwrap();
    fs::remove_file(fixture.storage.path.join("config")).unwrap();
    assert!(matches!(create(&worker(), storage, PASSWORD).await, Err(Error::Damaged(_))));
}
