//! The `pki` directory as one file of a series, `keys-<time>.json`: in plain text, or sealed with a passphrase by
//! PBKDF2-HMAC-SHA256 and AES-256-GCM.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::Write as _,
    num::NonZeroU32,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use host::files;
use offline::backup::Time;
use ring::{aead, digest, pbkdf2};
use serde::{Deserialize, Serialize};

use crate::series;

const FORMAT: u32 = 1;
/// Every cluster has these. Without one of them a start would generate new keys.
const REQUIRED: [&str; 3] = ["ca.crt", "ca.key", "sa.key"];
/// Earlier versions are kept in case a file in `pki` is damaged and then saved.
pub const VERSIONS: usize = 8;
/// OWASP's advice for PBKDF2-HMAC-SHA256.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(if cfg!(test) { 10 } else { 600_000 }).unwrap();

/// File names, and their contents in base64.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
struct Saved {
    format: u32,
    seal: Option<Seal>,
    /// Of `data`. It tells damage from a wrong passphrase.
    sha256: String,
    /// [`Keys`] as JSON, encrypted if there is a seal, in base64.
    data: String,
}

#[derive(Serialize, Deserialize)]
struct Seal {
    iterations: NonZeroU32,
    salt: [u8; 16],
}

impl Seal {
    /// Each file has its own salt and so its own key, which makes a fixed nonce safe.
    fn key(&self, passphrase: &str) -> (aead::LessSafeKey, aead::Nonce) {
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, self.iterations, &self.salt, passphrase.as_bytes(), &mut key);
        let key = aead::UnboundKey::new(&aead::AES_256_GCM, &key).expect("the key has 256 bits");
        (aead::LessSafeKey::new(key), aead::Nonce::assume_unique_for_key([0; aead::NONCE_LEN]))
    }
}

impl Saved {
    fn read(path: &Path) -> anyhow::Result<Self> {
        let saved: Self = serde_json::from_slice(&fs::read(path)?).context("the file is damaged")?;
        ensure!(saved.format == FORMAT, "format {} needs a newer release", saved.format);
        ensure!(sha256(saved.data.as_bytes()) == saved.sha256, "the file is damaged: its checksum does not match");
        Ok(saved)
    }
}

impl Keys {
    pub fn read_pki(pki: &Path) -> anyhow::Result<Self> {
        let mut keys = BTreeMap::new();
        for path in series::entries(pki)?.iter().filter(|path| path.is_file() && !series::name(path).ends_with(".new"))
        {
            let bytes = fs::read(path).with_context(|| path.display().to_string())?;
            keys.insert(series::name(path).to_owned(), BASE64_STANDARD.encode(bytes));
        }
        Self(keys).checked().with_context(|| pki.display().to_string())
    }

    fn checked(self) -> anyhow::Result<Self> {
        for name in REQUIRED {
            ensure!(self.0.get(name).is_some_and(|file| !file.is_empty()), "{name} is missing");
        }
        for name in self.0.keys() {
            ensure!(Path::new(name).file_name().is_some_and(|file| file == name.as_str()), "{name:?} is no file name");
        }
        Ok(self)
    }

    /// Writes the files into a new directory, durably.
    pub fn write_pki(&self, pki: &Path) -> anyhow::Result<()> {
        DirBuilder::new().mode(0o700).create(pki)?;
        for (name, contents) in &self.0 {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(pki.join(name))?;
            file.write_all(&BASE64_STANDARD.decode(contents)?)?;
            file.sync_all()?;
        }
        Ok(atomic_file::sync_directory(pki)?)
    }

    pub fn load(path: &Path, passphrase: Option<&str>) -> anyhow::Result<Self> {
        let load = || {
            let saved = Saved::read(path)?;
            let mut data = BASE64_STANDARD.decode(&saved.data)?;
            let mut json = data.as_mut_slice();
            if let Some(seal) = saved.seal {
                let (key, nonce) = seal.key(passphrase.context("the keys are sealed: give --backup-passphrase-file")?);
                json = key.open_in_place(nonce, aead::Aad::empty(), json).map_err(|_| anyhow!("wrong passphrase"))?;
            }
            // The parser's message might quote a key.
            Self(serde_json::from_slice(json).map_err(|_| anyhow!("the file is damaged"))?).checked()
        };
        load().with_context(|| path.display().to_string())
    }

    /// Adds a version to the series, unless its newest is the same and is sealed in the same way.
    pub fn save(&self, series: &Path, passphrase: Option<&str>) -> anyhow::Result<()> {
        let mut found = versions(series)?;
        let is_current = found.last().is_some_and(|newest| {
            is_sealed(newest).ok() == Some(passphrase.is_some())
                && Self::load(newest, passphrase).is_ok_and(|saved| saved == *self)
        });
        if !is_current {
            let mut data = serde_json::to_vec(&self.0)?;
            let seal = passphrase.map(|passphrase| {
                let seal = Seal { iterations: ITERATIONS, salt: rand::random() };
                let (key, nonce) = seal.key(passphrase);
                key.seal_in_place_append_tag(nonce, aead::Aad::empty(), &mut data).expect("the keys are not too long");
                seal
            });
            let data = BASE64_STANDARD.encode(data);
            let saved = Saved { format: FORMAT, seal, sha256: sha256(data.as_bytes()), data };
            // The names keep their order when the clock is set back.
            let time = Time::now().unix_ms.max(found.last().and_then(|path| time(path)).map_or(0, |last| last + 1));
            let path = series.join(format!("keys-{time:014}.json"));
            files::write(&path, &serde_json::to_string(&saved)?, 0o600)?;
            found.push(path);
        }
        for (age, path) in found.iter().rev().enumerate() {
            if age >= VERSIONS || (passphrase.is_some() && is_sealed(path).ok() != Some(true)) {
                files::remove(path)?;
            }
        }
        Ok(())
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

/// Whether a name within a series is that of saved keys.
pub fn is_name(name: &str) -> bool {
    !name.contains('/') && time(Path::new(name)).is_some()
}

/// Whether the contents of a file are saved keys without a seal.
pub fn is_plain(json: &[u8]) -> bool {
    serde_json::from_slice::<Saved>(json).is_ok_and(|saved| saved.seal.is_none())
}

fn time(path: &Path) -> Option<i64> {
    series::name(path).strip_prefix("keys-")?.strip_suffix(".json")?.parse().ok()
}

/// The saved keys of a series, oldest first.
pub fn versions(series: &Path) -> anyhow::Result<Vec<PathBuf>> {
    Ok(series::entries(series)?.into_iter().filter(|path| time(path).is_some()).collect())
}

/// Also checks the file, as far as that is possible without the passphrase.
pub fn is_sealed(path: &Path) -> anyhow::Result<bool> {
    Ok(Saved::read(path).with_context(|| path.display().to_string())?.seal.is_some())
}

pub fn read_passphrase(file: Option<&Path>) -> anyhow::Result<Option<String>> {
    let Some(file) = file else { return Ok(None) };
    let text = crate::settings_file::read_text(file).context("--backup-passphrase-file")?;
    ensure!(
        text.trim().lines().count() == 1,
        "--backup-passphrase-file {}: it must have one line of text",
        file.display()
    );
    Ok(Some(text.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_replaces_the_plain_versions_and_is_needed_from_then_on() {
        let dir = tempfile::tempdir().unwrap();
        let pki = dir.path().join("pki");
        let series = dir.path().join("series");
        files::write(&pki.join("ca.crt"), "certificate", 0o600).unwrap();
        assert!(format!("{:#}", Keys::read_pki(&pki).err().unwrap()).ends_with("ca.key is missing"));
        for name in ["ca.key", "sa.key", "unknown.json"] {
            files::write(&pki.join(name), name, 0o600).unwrap();
        }
        let keys = Keys::read_pki(&pki).unwrap();
        for passphrase in [None, None, Some("sesame"), Some("sesame")] {
            keys.save(&series, passphrase).unwrap();
            assert_eq!(versions(&series).unwrap().len(), 1);
        }
        let saved = &versions(&series).unwrap()[0];
        let refusal = |passphrase| format!("{:#}", Keys::load(saved, passphrase).err().unwrap());
        assert!(refusal(None).contains("--backup-passphrase-file"));
        assert!(refusal(Some("barley")).ends_with("wrong passphrase"));
        Keys::load(saved, Some("sesame")).unwrap().write_pki(&dir.path().join("back")).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("back/unknown.json")).unwrap(), "unknown.json");
        fs::write(saved, fs::read_to_string(saved).unwrap().replace("\"data\":\"", "\"data\":\"AAAA")).unwrap();
        assert!(refusal(Some("sesame")).contains("damaged"));
    }

    #[test]
    fn a_passphrase_is_the_same_however_an_editor_saves_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let utf16: Vec<u8> = "\u{feff}sésame\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in ["sésame".as_bytes(), "\u{feff}sésame\r\n\r\n".as_bytes(), &utf16] {
            fs::write(&file, bytes).unwrap();
            assert_eq!(read_passphrase(Some(file.path())).unwrap().unwrap(), "sésame");
        }
        fs::write(&file, "\n").unwrap();
        assert!(read_passphrase(Some(file.path())).is_err());
    }
}
