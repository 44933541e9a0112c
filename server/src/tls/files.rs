//! PEM files, and what is made of them: read anew when one has changed, so that certificates are replaced without a
//! restart. etcd reads its files at each handshake; here a handshake costs one look at each file's time and size.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use parking_lot::Mutex;
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};

use super::{TlsError, settings::Pair};

/// How a file looked. A link that points elsewhere shows another inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    modified: SystemTime,
    bytes: u64,
    inode: u64,
}

impl Stamp {
    fn of(path: &Path) -> Option<Stamp> {
        let metadata = fs::metadata(path).ok()?;
        Some(Stamp { modified: metadata.modified().ok()?, bytes: metadata.len(), inode: metadata.ino() })
    }
}

type Make<T> = dyn Fn() -> Result<T, TlsError> + Send + Sync;

/// Something made of files, kept until they change. Files that cannot be used (half written, say) change nothing.
pub struct Reloaded<T> {
    files: Vec<PathBuf>,
    make: Box<Make<T>>,
    state: Mutex<State<T>>,
}

struct State<T> {
    current: Arc<T>,
    /// As the files were when they were last read, with success or without.
    seen: Vec<Option<Stamp>>,
    /// One could not be read then. That may end without a change of its stamp: by `chown`, or when a descriptor is free.
    is_unread: bool,
}

impl<T> Reloaded<T> {
    pub fn new(
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let seen = stamps(&files);
        let current = Arc::new(make()?);
        Ok(Reloaded { files, make: Box::new(make), state: Mutex::new(State { current, seen, is_unread: false }) })
    }

    pub fn get(&self) -> Arc<T> {
        // Before the files are read: what changes in between is seen next time.
        let now = stamps(&self.files);
        let mut state = self.state.lock();
        let is_changed = state.seen != now;
        if is_changed || state.is_unread {
            let made = (self.make)();
            (state.seen, state.is_unread) = (now, matches!(made, Err(TlsError::Io { .. })));
            match made {
                Ok(made) => {
                    state.current = Arc::new(made);
                    tracing::info!(files = ?self.files, "read the changed TLS files");
                }
                Err(_) if !is_changed && state.is_unread => {}
                Err(error) => tracing::warn!(%error, "cannot use the changed TLS files; keeping what was read before"),
            }
        }
        state.current.clone()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    files.iter().map(|path| Stamp::of(path)).collect()
}

pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::Io { path: path.into(), error })
}

pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let error = |reason: String| TlsError::File { path: path.into(), reason };
    let all = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|e| error(e.to_string()))?;
    if all.is_empty() { Err(error("there is no certificate in it".into())) } else { Ok(all) }
}

/// A certificate with its chain and key, which fit together.
pub fn certified_key(pair: &Pair) -> Result<Arc<CertifiedKey>, TlsError> {
    let certificates = certificates(&pair.cert)?;
    let key = PrivateKeyDer::from_pem_slice(&read(&pair.key)?)
        .map_err(|error| TlsError::File { path: pair.key.clone(), reason: error.to_string() })?;
    let key = trust::certified_key(certificates, key);
    let key = key.map_err(|error| TlsError::Pair { cert: pair.cert.clone(), key: pair.key.clone(), error })?;
    Ok(Arc::new(key))
}

/// The authorities in a file, or the system's.
pub fn authorities(path: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let Some(path) = path else {
        let roots = trust::system_roots_for_members();
        return Some(roots).filter(|roots| !roots.is_empty()).ok_or(TlsError::NoSystemRoots);
    };
    let given = certificates(path)?;
    for certificate in &given {
        let parsed = trust::check_encoding(certificate);
        parsed.map_err(|error| TlsError::File { path: path.into(), reason: error.to_string() })?;
    }
    Ok(given)
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_file_is_read_again_only_when_it_has_changed_and_only_if_it_is_good() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let reads = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let make = {
            let (path, reads) = (path.clone(), reads.clone());
            move || {
                reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                let text = String::from_utf8(read(&path)?).unwrap();
                text.parse::<u32>().map_err(|e| TlsError::File { path: path.clone(), reason: e.to_string() })
            }
        };
        let number = Reloaded::new(vec![path.clone()], make).unwrap();
        assert_eq!((*number.get(), *number.get()), (1, 1));
        assert_eq!(reads.load(std::sync::atomic::Ordering::Relaxed), 1);
        fs::write(&path, "half").unwrap();
        assert_eq!((*number.get(), *number.get()), (1, 1));
        assert_eq!(reads.load(std::sync::atomic::Ordering::Relaxed), 2, "a bad file is not read at each handshake");
        fs::remove_file(&path).unwrap();
        assert_eq!(*number.get(), 1);
        fs::write(&path, "23").unwrap();
        assert_eq!(*number.get(), 23);
    }

    #[test]
    fn a_file_that_could_not_be_read_is_tried_again_though_it_looks_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let (path, forbidden) = (dir.path().join("key"), dir.path().join("forbidden"));
        fs::write(&path, "old").unwrap();
        // Permissions would not stop a test that runs as root.
        let make = {
            let (path, forbidden) = (path.clone(), forbidden.clone());
            move || match forbidden.exists() {
                true => Err(TlsError::Io { path: path.clone(), error: io::ErrorKind::PermissionDenied.into() }),
                false => read(&path),
            }
        };
        let key = Reloaded::new(vec![path.clone()], make).unwrap();
        fs::write(&forbidden, "").unwrap();
        fs::write(&path, "renewed").unwrap();
        assert_eq!(*key.get(), b"old");
        fs::remove_file(&forbidden).unwrap();
        assert_eq!(*key.get(), b"renewed");
    }
}
