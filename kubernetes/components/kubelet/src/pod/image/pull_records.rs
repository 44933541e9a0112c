//! Records which pods may use an image that was pulled with a pod's secret. Without this, a private image would be open
//! to every pod on the node once one of them has pulled it.
//!
//! An image without a record is public, was imported, or was pulled with the node's credentials. By default it is open to
//! all. Under [`Verification::Always`] it is open to none, and every pull is recorded.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::credentials::{FromSecret, OfPod, repository};
use crate::{options::Verification, runtime::cri, time::Time};

const FILE: &str = "image-pulls.json";
/// Secrets per repository of an image. A pod whose secret was dropped from the list pulls again.
const MAX_GRANTS: usize = 100;
const MAX_PULL_DURATION: Duration = Duration::from_secs(24 * 3600);

/// Serializes changes of the file.
static WRITING: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct Error {
    path: PathBuf,
    source: io::Error,
}

#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
pub struct Records {
    /// By image id.
    images: BTreeMap<String, Record>,
    /// Pulls with a secret whose result is not recorded yet. They protect the image if the kubelet dies in between.
    pending: Vec<Pull>,
    /// The ids of the images that the kubelet has pulled, with the time. Only kept where other programs share the
    /// runtime's images.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    own: BTreeMap<String, i64>,
}

#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
struct Record {
    /// Nanoseconds since 1970.
    created: i64,
    /// Repositories from which the image was available without a pod's secret.
    open: BTreeSet<String>,
    /// Those of `open` that a pull has confirmed. The others are names under which the image was already on the node.
    #[serde(default)]
    verified: BTreeSet<String>,
    /// By repository.
    grants: BTreeMap<String, Vec<Grant>>,
}

/// A secret that the registry accepted.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
struct Grant {
    namespace: String,
    name: String,
    uid: String,
    hash: String,
}

#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub struct Pull {
    pub repository: String,
    /// The image's name with its tag or digest.
    pub reference: String,
    /// Ids of the repository's images that were on the node before the pull, and stay open after it.
    pub present: BTreeSet<String>,
    /// Nanoseconds since 1970.
    pub begun: i64,
}

impl Pull {
    fn may_have_pulled(&self, image: &cri::Image) -> bool {
        let in_repository = |name: &&String| repository(name) == self.repository;
        let mut names = image.repo_tags.iter().chain(&image.repo_digests).filter(in_repository);
        // A later pull may have moved the tag to another image, which leaves this one with only its digest.
        let untagged = !image.repo_tags.iter().any(|name| in_repository(&name));
        !self.present.contains(&image.id) && names.any(|name| untagged || version(name) == version(&self.reference))
    }
}

/// The digest of a reference, or else its tag.
fn version(reference: &str) -> Option<&str> {
    reference.split_once('@').or_else(|| reference.rsplit_once(':')).map(|(_, version)| version)
}

pub fn repositories(image: &cri::Image) -> impl Iterator<Item = String> {
    image.repo_tags.iter().chain(&image.repo_digests).map(|name| repository(name))
}

fn hash(auth: &cri::AuthConfig) -> String {
    BASE64_STANDARD.encode(Sha256::digest(prost::Message::encode_to_vec(auth)))
}

impl Records {
    pub fn read(root_dir: &Path) -> Result<Self, Error> {
        let path = root_dir.join(FILE);
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            read => read.map_err(|source| Error { path, source }),
        }
    }

    /// Changes the file. Syncing it can take seconds on a busy disk, so that happens on a blocking thread.
    pub async fn update(root_dir: &Path, change: impl FnOnce(&mut Self) + Send + 'static) -> Result<(), Error> {
        let directory = root_dir.to_owned();
        let updated = tokio::task::spawn_blocking(move || Self::update_blocking(&directory, change)).await;
        updated.map_err(|error| Error { path: root_dir.join(FILE), source: error.into() })?
    }

    fn update_blocking(root_dir: &Path, change: impl FnOnce(&mut Self)) -> Result<(), Error> {
        let _writing = WRITING.lock();
        let old = Self::read(root_dir)?;
        let mut new = old.clone();
        change(&mut new);
        if new == old {
            return Ok(());
        }
        let path = root_dir.join(FILE);
        let write = || atomic_file::replace(&path, serde_json::to_vec(&new)?, 0o600);
        write().map_err(|source| Error { path, source })
    }

    /// Whether any pod may use the image under this name.
    pub fn is_open(&self, image: &cri::Image, repository: &str) -> bool {
        if let Some(record) = self.images.get(&image.id) {
            return record.open.contains(repository);
        }
        !self.pending.iter().any(|pull| pull.may_have_pulled(image))
    }

    /// Whether the image was pulled from this repository without a pod's secret.
    pub fn is_verified(&self, image: &cri::Image, repository: &str) -> bool {
        self.images.get(&image.id).is_some_and(|record| record.verified.contains(repository))
    }

    /// Whether the pod has a secret, or the same credentials as a secret, with which the image was pulled.
    pub fn admits(&self, image: &cri::Image, repository: &str, namespace: &str, secrets: &OfPod) -> bool {
        let grants = self.images.get(&image.id).and_then(|record| record.grants.get(repository));
        grants.into_iter().flatten().any(|grant| {
            // Containers must restart while the API server is down, so then the secret's name is enough.
            (grant.namespace == namespace && secrets.unreachable.contains(&grant.name))
                || secrets.matching.iter().any(|secret| secret.uid == grant.uid || hash(&secret.auth) == grant.hash)
        })
    }

    pub fn begin(&mut self, pull: &Pull) {
        self.pending.push(pull.clone());
    }

    pub fn end(&mut self, pull: &Pull) {
        if let Some(index) = self.pending.iter().position(|pending| pending == pull) {
            self.pending.remove(index);
        }
    }

    pub fn pulled_with(&mut self, pull: &Pull, image: &cri::Image, namespace: &str, secret: &FromSecret) {
        if pull.present.contains(&image.id) && self.is_open(image, &pull.repository) {
            return;
        }
        let others = repositories(image).filter(|other| *other != pull.repository);
        let open = others.filter(|other| self.pending.iter().all(|pending| pending.repository != *other)).collect();
        let new = Record { created: Time::now().0, open, ..Record::default() };
        let record = self.images.entry(image.id.clone()).or_insert(new);
        let grants = record.grants.entry(pull.repository.clone()).or_default();
        let name = secret.name.clone();
        let uid = secret.uid.clone();
        let grant = Grant { namespace: namespace.to_owned(), name, uid, hash: hash(&secret.auth) };
        grants.retain(|old| *old != grant);
        grants.insert(0, grant);
        grants.truncate(MAX_GRANTS);
    }

    pub fn pulled_openly(&mut self, image: &cri::Image, repository: &str, verification: Verification) {
        if verification == Verification::Always || !self.is_open(image, repository) {
            let new = Record { created: Time::now().0, ..Record::default() };
            let record = self.images.entry(image.id.clone()).or_insert(new);
            record.open.insert(repository.to_owned());
            record.verified.insert(repository.to_owned());
        }
    }

    pub fn add_own(&mut self, id: String, pulled: Time) {
        self.own.insert(id, pulled.0);
    }

    pub fn is_own(&self, image: &cri::Image) -> bool {
        self.own.contains_key(&image.id)
    }

    /// Forgets images that the runtime did not have at the time `listed`, and pulls that were interrupted long ago.
    pub fn prune(&mut self, images: &[cri::Image], listed: Time) {
        for pull in self.pending.extract_if(.., |pull| listed.since(Time(pull.begun)) > MAX_PULL_DURATION) {
            for image in images.iter().filter(|image| pull.may_have_pulled(image)) {
                self.images.entry(image.id.clone()).or_default();
            }
        }
        self.images.retain(|id, record| record.created >= listed.0 || images.iter().any(|image| image.id == *id));
        self.own.retain(|id, pulled| *pulled >= listed.0 || images.iter().any(|image| image.id == *id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIVATE: &str = "r.example/app";

    fn image() -> cri::Image {
        cri::Image { id: "sha256:1".into(), repo_tags: vec![format!("{PRIVATE}:1")], ..Default::default() }
    }

    fn pull_of(version: &str) -> Pull {
        Pull {
            repository: PRIVATE.into(),
            reference: format!("{PRIVATE}{version}"),
            present: BTreeSet::new(),
            begun: 0,
        }
    }

    fn secret(uid: &str, password: &str) -> FromSecret {
        let auth = cri::AuthConfig { username: "me".into(), password: password.into(), ..Default::default() };
        FromSecret { name: "s".into(), uid: uid.into(), auth }
    }

    #[test]
    fn a_private_image_needs_the_secret_or_its_credentials() {
        let root = tempfile::tempdir().unwrap();
        let pull = pull_of(":1");
        let after = |change: &dyn Fn(&mut Records)| {
            Records::update_blocking(root.path(), change).unwrap();
            Records::read(root.path()).unwrap()
        };
        assert!(after(&|_| {}).is_open(&image(), PRIVATE));
        assert!(!after(&|records| records.begin(&pull)).is_open(&image(), PRIVATE));
        let records = after(&|records| {
            records.end(&pull);
            records.pulled_with(&pull, &image(), "a", &secret("u", "right"));
        });
        assert!(!records.is_open(&image(), PRIVATE) && !records.is_open(&image(), &repository("sha256:1")));
        let with =
            |secret| records.admits(&image(), PRIVATE, "b", &OfPod { matching: vec![secret], ..OfPod::default() });
        assert!(with(secret("u", "rotated")) && with(secret("other", "right")) && !with(secret("other", "wrong")));
        let offline = OfPod { unreachable: vec!["s".into()], ..OfPod::default() };
        assert!(records.admits(&image(), PRIVATE, "a", &offline) && !records.admits(&image(), PRIVATE, "b", &offline));

        assert!(!after(&|records| records.prune(&[], Time(1))).is_open(&image(), PRIVATE));
        assert!(
            after(&|records| records.pulled_openly(&image(), PRIVATE, Verification::UnlessPreloaded))
                .is_open(&image(), PRIVATE)
        );
        assert!(after(&|records| records.prune(&[], Time(i64::MAX))).images.is_empty());
    }

    #[test]
    fn an_interrupted_pull_locks_only_its_own_reference() {
        let tagged = cri::Image { repo_digests: vec![format!("{PRIVATE}@sha256:a")], ..image() };
        let untagged = cri::Image { repo_tags: Vec::new(), ..tagged.clone() };
        let cases = [
            (":2", &tagged, true),
            (":1@sha256:b", &tagged, true),
            (":1", &tagged, false),
            (":2@sha256:a", &tagged, false),
            (":1", &untagged, false),
        ];
        for (version, image, open) in cases {
            let mut records = Records::default();
            records.begin(&pull_of(version));
            assert_eq!(records.is_open(image, PRIVATE), open, "{version}");
            records.prune(std::slice::from_ref(image), Time(2 * 24 * 3600 * 1_000_000_000));
            assert!(records.pending.is_empty());
            assert_eq!(records.is_open(image, PRIVATE), open, "{version}, pruned");
        }
    }

    #[test]
    fn an_image_is_the_kubelets_own_from_its_pull_to_its_removal() {
        let mut records = Records::default();
        assert!(!records.is_own(&image()));
        records.add_own(image().id, Time(5));
        records.prune(&[], Time(4));
        records.prune(&[image()], Time(6));
        assert!(records.is_own(&image()) && records.is_open(&image(), PRIVATE));
        records.prune(&[], Time(6));
        assert!(!records.is_own(&image()));
    }

    #[test]
    fn only_a_pull_verifies_a_name() {
        let old = r#"{"images": {"sha256:1": {"created": 1, "open": ["r.example/app"], "grants": {}}}, "pending": []}"#;
        let mut records: Records = serde_json::from_str(old).unwrap();
        assert!(records.is_open(&image(), PRIVATE) && !records.is_verified(&image(), PRIVATE));
        records.pulled_openly(&image(), PRIVATE, Verification::Always);
        assert!(records.is_verified(&image(), PRIVATE) && !records.is_verified(&image(), "r.example/other"));
    }

    #[test]
    fn a_pull_does_not_take_an_imported_image_from_other_pods() {
        let mut records = Records::default();
        let pull = Pull { present: BTreeSet::from([image().id]), ..pull_of(":1") };
        records.begin(&pull);
        records.pulled_with(&pull, &image(), "a", &secret("u", "right"));
        assert!(records.is_open(&image(), PRIVATE));
    }
}
