//! The files in `pki/` that all servers share, as one set that is replaced as a whole.

use std::{collections::BTreeMap, fmt, path::Path};

use anyhow::Context as _;
use host::files;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

/// The authorities, by file name and common name.
pub(crate) const AUTHORITIES: [(&str, &str); 3] =
    [("ca", "kubernetes"), ("front-proxy-ca", "front-proxy-ca"), ("store-ca", "rudder-store")];
pub const TOKEN_KEY: &str = "sa.key";
/// Verifies service account tokens but does not sign: first the new key, then the old one.
pub const OTHER_TOKEN_KEY: &str = "sa-other.key";
/// The keys that encrypt Secrets.
pub const ENCRYPTION_FILE: &str = "encryption.json";
const STATE: &str = "rotation.json";
/// Holds a whole set while its files are being written.
const JOURNAL: &str = "pending.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    Authority,
    ServiceAccountKey,
    EncryptionKey,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Authority => "authority",
            Self::ServiceAccountKey => "service-account-key",
            Self::EncryptionKey => "encryption-key",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The servers accept both keys, and use the old one.
    Trust,
    /// The servers accept both keys, and use the new one.
    Use,
    /// All servers use the new key, so what the old one made can be replaced.
    Reissue,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Grows with each change, and is 0 for the keys of a new cluster.
    pub generation: u64,
    /// The last generation that nodes have to act on.
    pub node_generation: u64,
    pub rotation: Option<(Target, Phase)>,
}

impl State {
    pub fn read(pki: &Path) -> anyhow::Result<Self> {
        let path = pki.join(STATE);
        let Some(text) = files::read_if_exists(&path)? else { return Ok(Self::default()) };
        serde_json::from_str(&text).with_context(|| path.display().to_string())
    }

    pub fn write(&self, pki: &Path) -> anyhow::Result<()> {
        Ok(files::write(&pki.join(STATE), &serde_json::to_string(self)?, 0o600)?)
    }

    /// The clock is part of a generation, so that a cluster that was restored from a backup does not repeat one.
    pub fn next_generation(&self) -> u64 {
        OffsetDateTime::now_utc().unix_timestamp().unsigned_abs().max(self.generation + 1)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct KeyFiles {
    pub state: State,
    /// The contents by file name.
    pub files: BTreeMap<String, String>,
}

/// The files that exist only during a rotation.
fn temporary_names() -> impl Iterator<Item = String> {
    let next = AUTHORITIES.into_iter().flat_map(|(name, _)| [format!("{name}-next.crt"), format!("{name}-next.key")]);
    next.chain([OTHER_TOKEN_KEY.to_owned()])
}

fn names() -> impl Iterator<Item = String> {
    let authorities =
        AUTHORITIES.into_iter().flat_map(|(name, _)| [".crt", ".key", "-cross.crt"].map(|end| format!("{name}{end}")));
    authorities.chain([TOKEN_KEY, ENCRYPTION_FILE].map(str::to_owned)).chain(temporary_names())
}

/// Whether Rudder creates a file of this name in `pki/`.
pub fn is_key_file(name: &str) -> bool {
    [STATE, JOURNAL].contains(&name) || names().any(|known| known == name)
}

/// Removes what an earlier membership has left of a rotation, such as a key that is revoked by now.
pub fn remove_rotation(pki: &Path) -> anyhow::Result<()> {
    let mut names = [JOURNAL, STATE].map(str::to_owned).into_iter().chain(temporary_names());
    names.try_for_each(|name| Ok(files::remove(&pki.join(name))?))
}

/// Finishes the installation of a set that a crash has interrupted. Call it before any key is read.
pub fn recover(pki: &Path) -> anyhow::Result<()> {
    let path = pki.join(JOURNAL);
    let Some(text) = files::read_if_exists(&path)? else { return Ok(()) };
    let set: KeyFiles = serde_json::from_str(&text).with_context(|| path.display().to_string())?;
    for name in names() {
        match set.files.get(&name) {
            Some(content) if files::read_if_exists(&pki.join(&name))?.as_ref() != Some(content) => {
                files::write(&pki.join(&name), content, if name.ends_with(".crt") { 0o644 } else { 0o600 })?;
            }
            None if temporary_names().any(|temporary| temporary == name) => files::remove(&pki.join(&name))?,
            _ => {}
        }
    }
    set.state.write(pki)?;
    Ok(files::remove(&path)?)
}

impl KeyFiles {
    pub fn read(pki: &Path) -> anyhow::Result<Self> {
        let state = State::read(pki)?;
        let mut files = BTreeMap::new();
        for name in names() {
            files.extend(files::read_if_exists(&pki.join(&name))?.map(|content| (name, content)));
        }
        Ok(Self { state, files })
    }

    pub fn install(&self, pki: &Path) -> anyhow::Result<()> {
        files::write(&pki.join(JOURNAL), &serde_json::to_string(self)?, 0o600)?;
        recover(pki)
    }

    pub fn get(&self, name: &str) -> anyhow::Result<&str> {
        self.files.get(name).map(String::as_str).with_context(|| format!("pki/{name} is missing"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_interrupted_installation_is_finished() {
        let directory = tempfile::tempdir().unwrap();
        let pki = directory.path();
        for name in ["ca.crt", "ca.key", "ca-next.key", ENCRYPTION_FILE] {
            fs::write(pki.join(name), "old").unwrap();
        }
        let files = ["ca.crt", "ca.key", "../outside"].map(|name| (name.to_owned(), "new".to_owned())).into();
        let new = KeyFiles { state: State { generation: 7, ..State::default() }, files };
        fs::write(pki.join(JOURNAL), serde_json::to_string(&new).unwrap()).unwrap();
        fs::write(pki.join("ca.crt"), "new").unwrap();

        recover(pki).unwrap();
        let found = KeyFiles::read(pki).unwrap();
        let found_files: Vec<_> = found.files.iter().map(|(name, text)| format!("{name} {text}")).collect();
        assert_eq!(found_files, ["ca.crt new", "ca.key new", "encryption.json old"]);
        assert_eq!(found.state, new.state);
        assert!(!pki.join(JOURNAL).exists() && !pki.join("../outside").exists());
    }
}
