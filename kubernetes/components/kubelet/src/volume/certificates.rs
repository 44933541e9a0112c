//! The files of the projected sources `podCertificate` and `clusterTrustBundle`.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use api_types::{
    ApiObject, Str,
    certificates::ClusterTrustBundle,
    core::{ClusterTrustBundleProjection, PodCertificateProjection},
    meta::LabelSelector,
};

const CERTIFICATE: &str = "CERTIFICATE";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("credential bundle is not issued yet")]
    NotIssued,
    #[error("credential bundle is not issued yet: {0}")]
    Retrying(String),
    #[error("PodCertificateRequest was permanently {outcome}: reason={reason:?} message={message:?}")]
    Refused { outcome: &'static str, reason: String, message: String },
    #[error("the ClusterTrustBundles have not been read from the API server yet")]
    NotListed,
    #[error("ClusterTrustBundle \"{0}\" not found")]
    BundleNotFound(Str),
    #[error("ClusterTrustBundle \"{0}\" cannot be decoded")]
    UnreadableBundle(Str),
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoBundleSelected,
    #[error("while parsing label selector: {0}")]
    Selector(String),
    #[error("the kubelet's feature gate {0} is off")]
    Disabled(&'static str),
}

impl Error {
    /// Whether the content is on its way, as after every start of the kubelet.
    pub fn is_pending(&self) -> bool {
        matches!(self, Self::NotIssued | Self::Retrying(_) | Self::NotListed)
    }
}

/// A private key with its certificates, both as PEM. It has no `Debug`, so that the key cannot end up in a log.
pub struct Credential {
    key: String,
    chain: String,
}

impl Credential {
    /// Keeps only the certificates of `chain`, without what the signer has written around them.
    pub fn new(key: String, chain: &str) -> Self {
        Self { key, chain: certificates(chain).map(|der| pki::pem::encode(CERTIFICATE, &der)).collect() }
    }
}

/// The content for the sources of one volume.
#[derive(Default)]
pub struct Certificates {
    /// By the index of their source.
    pub credentials: HashMap<usize, Result<Arc<Credential>, Error>>,
    /// All of the cluster's bundles. `None` if they are not known.
    pub bundles: Option<Vec<Arc<ClusterTrustBundle>>>,
}

impl Certificates {
    /// The paths and contents of a `podCertificate` source's files.
    pub(crate) fn credential_files<'a>(
        &self,
        index: usize,
        source: &'a PodCertificateProjection,
    ) -> Result<Vec<(&'a Str, String)>, Error> {
        let credential = self.credentials.get(&index).cloned().ok_or(Error::NotIssued)??;
        let Credential { key, chain } = &*credential;
        let files = [
            (&source.credential_bundle_path, format!("{key}{chain}")),
            (&source.key_path, key.clone()),
            (&source.certificate_chain_path, chain.clone()),
        ];
        Ok(files.into_iter().filter(|(path, _)| !path.is_empty()).collect())
    }

    /// The distinct certificates of the bundles that a source selects. They are sorted, so that the file is rewritten
    /// only when they change.
    pub(crate) fn trust_anchors(&self, source: &ClusterTrustBundleProjection) -> Result<String, Error> {
        let is_selected = selection(source)?;
        let bundles = self.bundles.as_ref().ok_or(Error::NotListed)?;
        let selected: Vec<_> = bundles.iter().filter(|bundle| is_selected(bundle)).collect();
        if let Some(unreadable) = selected.iter().find(|bundle| bundle.is_unreadable()) {
            return Err(Error::UnreadableBundle(unreadable.metadata.name.clone()));
        }
        if selected.is_empty() && source.optional != Some(true) {
            return Err(source.name.clone().map_or(Error::NoBundleSelected, Error::BundleNotFound));
        }
        let anchors: BTreeSet<_> = selected.iter().flat_map(|bundle| certificates(&bundle.spec.trust_bundle)).collect();
        Ok(anchors.iter().map(|der| pki::pem::encode(CERTIFICATE, der)).collect())
    }
}

/// Returns whether the source selects a bundle. A signer without a label selector selects none.
pub fn selection(source: &ClusterTrustBundleProjection) -> Result<impl Fn(&ClusterTrustBundle) -> bool + use<>, Error> {
    let selector = LabelSelector::to_selector_or_nothing(source.label_selector.as_deref())
        .map_err(|error| Error::Selector(error.to_string()))?;
    let name = source.name.clone();
    let signer = source.signer_name.clone();
    Ok(move |bundle: &ClusterTrustBundle| match &name {
        Some(name) => bundle.metadata.name == *name,
        None => signer.as_ref() == Some(&bundle.spec.signer_name) && bundle.metadata.labels.matches(&selector),
    })
}

fn certificates(pem: &str) -> impl Iterator<Item = Vec<u8>> {
    pki::pem::blocks(pem).into_iter().filter(|block| block.label == CERTIFICATE).map(|block| block.der)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::fixture;

    fn pem(contents: &[u8]) -> String {
        contents.iter().map(|content| pki::pem::encode(CERTIFICATE, &[*content])).collect()
    }

    #[test]
    fn bundles_are_selected_by_name_or_by_signer_and_labels() {
        let bundle = |name: &str, signer: &str, stage: &str, contents: &[u8]| {
            let spec = json!({"signerName": signer, "trustBundle": format!("a comment\n{}", pem(contents))});
            Arc::new(fixture(json!({"metadata": {"name": name, "labels": {"stage": stage}}, "spec": spec})))
        };
        let bundles = vec![
            bundle("plain", "", "live", &[9]),
            bundle("a.io:s:1", "a.io/s", "live", &[2, 1]),
            bundle("a.io:s:2", "a.io/s", "live", &[3, 2]),
            bundle("a.io:s:3", "a.io/s", "next", &[4]),
            bundle("b.io:s:1", "b.io/s", "live", &[5]),
        ];
        let known = Certificates { bundles: Some(bundles), ..Certificates::default() };
        let anchors = |source: Value| known.trust_anchors(&fixture(source));
        let live = json!({"matchLabels": {"stage": "live"}});
        assert_eq!(anchors(json!({"name": "plain"})), Ok(pem(&[9])));
        assert_eq!(anchors(json!({"name": "gone"})), Err(Error::BundleNotFound("gone".into())));
        assert_eq!(anchors(json!({"name": "gone", "optional": true})), Ok(String::new()));
        assert_eq!(anchors(json!({"signerName": "a.io/s", "labelSelector": live})), Ok(pem(&[1, 2, 3])));
        assert_eq!(anchors(json!({"signerName": "a.io/s", "labelSelector": {}})), Ok(pem(&[1, 2, 3, 4])));
        assert_eq!(anchors(json!({"signerName": "a.io/s"})), Err(Error::NoBundleSelected));
        assert_eq!(anchors(json!({"signerName": "a.io/s", "optional": true})), Ok(String::new()));
    }

    #[test]
    fn an_optional_source_is_not_emptied_while_the_bundles_are_unknown() {
        let source = fixture(json!({"name": "plain", "optional": true}));
        assert_eq!(Certificates::default().trust_anchors(&source), Err(Error::NotListed));
    }
}
