//! What each phase of a rotation changes in the key files.
//!
//! | | `Trust` | `Use` | the end |
//! |---|---|---|---|
//! | `ca.crt` | old, new | new, old | new |
//! | `sa.key`; `sa-other.key` | old; new | new; old | new |
//! | `encryption.json` | old, new | new, old | new, old |
//!
//! The old authority signs the new one's key (`ca-cross.crt`). With that certificate in a chain, a program that has
//! loaded only the old authority accepts the new one.

use anyhow::{Context as _, ensure};
use rcgen::{Issuer, KeyPair};
use time::OffsetDateTime;

use crate::{
    certificates::{self, pem_blocks},
    encryption::Configuration,
    key_files::{AUTHORITIES, ENCRYPTION_FILE, KeyFiles, OTHER_TOKEN_KEY, Phase, TOKEN_KEY, Target},
    validity,
};

/// How many earlier authorities a chain leads to. Verifiers limit a chain's length.
const CROSS_CERTIFICATES_MAX: usize = 3;

/// Returns the files of the next phase. It starts a rotation if none is in progress.
pub fn advance(current: &KeyFiles, target: Target) -> anyhow::Result<KeyFiles> {
    let phase = match current.state.rotation {
        None => Some(Phase::Trust),
        Some((_, Phase::Trust)) => Some(Phase::Use),
        Some((_, Phase::Use)) => Some(Phase::Reissue),
        Some((_, Phase::Reissue)) => None,
    };
    let mut next = current.clone();
    match target {
        Target::Authority => {
            // A restore may have left out the store's authority.
            for (name, common_name) in AUTHORITIES {
                let file = if phase == Some(Phase::Use) { "-next.key" } else { ".key" };
                if current.files.contains_key(&format!("{name}{file}")) {
                    authority(&mut next, name, common_name, phase).with_context(|| format!("pki/{name}.crt"))?;
                }
            }
        }
        Target::ServiceAccountKey => token_key(&mut next, phase)?,
        Target::EncryptionKey => encryption_key(&mut next, phase)?,
    }
    next.state.generation = current.state.next_generation();
    next.state.rotation = phase.map(|phase| (target, phase));
    if let (Target::Authority, Some(Phase::Reissue) | None) | (Target::ServiceAccountKey, Some(Phase::Reissue)) =
        (target, phase)
    {
        next.state.node_generation = next.state.generation;
    }
    Ok(next)
}

fn authority(set: &mut KeyFiles, name: &str, common_name: &str, phase: Option<Phase>) -> anyhow::Result<()> {
    let [bundle_file, key_file, cross_file, next_file, next_key_file] =
        [".crt", ".key", "-cross.crt", "-next.crt", "-next.key"].map(|end| format!("{name}{end}"));
    let bundle = pem_blocks(set.get(&bundle_file)?);
    let bundle = match phase {
        Some(Phase::Trust) => {
            let key = KeyPair::generate()?;
            let (root, cross) = successor(set.get(&bundle_file)?, set.get(&key_file)?, common_name, &key)?;
            set.files.extend([(next_file, root.clone() + &cross), (next_key_file, key.serialize_pem())]);
            bundle.concat() + &root
        }
        Some(Phase::Use) => {
            let [root, cross] = pem_blocks(set.get(&next_file)?).try_into().ok().context("its successor is damaged")?;
            let earlier = pem_blocks(set.files.get(&cross_file).map_or("", String::as_str));
            let cross = [cross].into_iter().chain(earlier).take(CROSS_CERTIFICATES_MAX);
            let key = set.get(&next_key_file)?.to_owned();
            set.files.extend([(cross_file, cross.collect()), (key_file, key)]);
            set.files.retain(|file, _| ![&next_file, &next_key_file].contains(&file));
            root.clone() + &bundle.into_iter().filter(|old| *old != root).collect::<String>()
        }
        Some(Phase::Reissue) => return Ok(()),
        None => bundle.first().context("there is no certificate")?.clone(),
    };
    set.files.insert(bundle_file, bundle);
    Ok(())
}

/// Returns two certificates for the new authority: one that it signs itself, and one that the old authority signs.
fn successor(old: &str, old_key: &str, common_name: &str, key: &KeyPair) -> anyhow::Result<(String, String)> {
    let der = certificates::der(old)?;
    let constraints = certificates::parse(&der)?.basic_constraints()?.and_then(|found| found.value.path_len_constraint);
    ensure!(constraints != Some(0), "this CA may not sign another: use `rudder replace-authority`");
    let old_key = KeyPair::from_pem(old_key).context("its key is not PKCS #8: convert it with `openssl pkey`")?;
    // Some verifiers select an issuer by its name alone.
    let name = format!("{common_name}@{:08x}", rand::random::<u32>());
    let mut params = certificates::authority_params(&name, validity::of_new_authority(OffsetDateTime::now_utc()));
    let root = params.self_signed(key)?.pem();
    params.use_authority_key_identifier_extension = true;
    Ok((root, params.signed_by(key, &Issuer::from_ca_cert_der(&der, old_key)?)?.pem()))
}

fn token_key(set: &mut KeyFiles, phase: Option<Phase>) -> anyhow::Result<()> {
    match phase {
        Some(Phase::Trust) => drop(set.files.insert(OTHER_TOKEN_KEY.into(), certificates::new_token_key()?)),
        Some(Phase::Use) => {
            let old = set.get(TOKEN_KEY)?.to_owned();
            let new = set.get(OTHER_TOKEN_KEY)?.to_owned();
            set.files.extend([(TOKEN_KEY.into(), new), (OTHER_TOKEN_KEY.into(), old)]);
        }
        Some(Phase::Reissue) => {}
        None => drop(set.files.remove(OTHER_TOKEN_KEY)),
    }
    Ok(())
}

fn encryption_key(set: &mut KeyFiles, phase: Option<Phase>) -> anyhow::Result<()> {
    let mut configuration = Configuration::of(set)?;
    match phase {
        Some(Phase::Trust) => configuration.add_key(),
        Some(Phase::Use) => configuration.use_added_key(),
        Some(Phase::Reissue) | None => return Ok(()),
    }
    set.files.insert(ENCRYPTION_FILE.into(), configuration.to_json());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use rustls::{
        RootCertStore,
        pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
        server::WebPkiClientVerifier,
    };

    use super::*;
    use crate::{
        certificates::{Keys, Subject},
        encryption::Decryptor,
    };

    fn step(pki: &Path, target: Target) {
        advance(&KeyFiles::read(pki).unwrap(), target).unwrap().install(pki).unwrap();
    }

    fn accepts(bundle: &str, chain: &[u8]) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain).flatten().collect();
        verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).is_ok()
    }

    #[test]
    fn servers_one_phase_apart_accept_each_other_and_the_end_revokes() {
        let directory = tempfile::tempdir().unwrap();
        let mut seen = Vec::new();
        for _ in 0..=8 {
            let authority = Keys::open(directory.path()).unwrap().authority;
            let client = authority.issue(&Subject { user: "a", ..Subject::default() }).unwrap();
            seen.push((authority.certificate().to_owned(), client.certificates));
            step(directory.path(), Target::Authority);
        }
        for pair in seen.windows(2) {
            assert!(accepts(&pair[0].0, &pair[1].1) && accepts(&pair[1].0, &pair[0].1));
        }
        assert!(seen.iter().all(|(_, client)| accepts(&seen[0].0, client)), "for pods that never reload");
        assert!(!accepts(&seen[4].0, &seen[0].1) && !accepts(&seen[8].0, &seen[4].1));
    }

    #[tokio::test]
    async fn servers_one_phase_apart_and_all_later_ones_read_a_secret() {
        let directory = tempfile::tempdir().unwrap();
        let key = b"/registry/secrets/default/a";
        let mut seen = Vec::new();
        for _ in 0..=8 {
            let decryptor = Decryptor::open(directory.path()).await.unwrap();
            seen.push((decryptor.encrypt(key, b"plain").unwrap(), decryptor));
            step(directory.path(), Target::EncryptionKey);
        }
        for (written, (value, _)) in seen.iter().enumerate() {
            assert_eq!(value == b"plain", written < 2);
            for (_, reader) in &seen[written.saturating_sub(1)..] {
                assert_eq!(reader.decrypt(key, value).await.unwrap(), b"plain");
            }
        }
        assert!(seen[4].1.decrypt(key, &seen[8].0).await.is_err());
    }

    #[test]
    fn new_and_rotated_token_keys_are_rsa_in_pkcs8() {
        let directory = tempfile::tempdir().unwrap();
        let read = || Keys::open(directory.path()).unwrap().service_accounts;
        let first = read();
        assert_eq!(read(), first);
        step(directory.path(), Target::ServiceAccountKey);
        step(directory.path(), Target::ServiceAccountKey);
        assert_ne!(read(), first);
        for key in [first, read()] {
            assert!(key.starts_with("-----BEGIN PRIVATE KEY-----"));
            let signer = jwt::Signer::from_pem(key.as_bytes()).unwrap();
            assert_eq!(signer.public.algorithm(), "RS256");
            signer.sign(&serde_json::json!({})).unwrap();
        }
    }
}
