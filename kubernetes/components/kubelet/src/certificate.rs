//! The node's client and serving certificates, which the cluster signs. The files have upstream's names, so either
//! kubelet can continue with the other's.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{
    collections::BTreeSet,
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use api_client::{Client, Resource, Selection, WatchEvent};
use api_types::{
    ApiObject, Json, Str,
    certificates::{CertificateSigningRequest, KeyUsage, RequestConditionType},
};
use host::tree::at;
use rand::Rng;
use rcgen::{CertificateParams, DnType, KeyPair, SanType};

use serde_json::json;
use time::{OffsetDateTime, macros::format_description};
use tracing::{info, warn};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, pem::Pem};

use crate::{
    Options,
    metrics::{exposition::Page, operations::OPERATIONS},
};

pub const RETRY: Duration = Duration::from_secs(10);
/// The annotation in which Rudder's approver lists the names and addresses for which it withholds a request.
const DISPUTED: &str = "rudder.io/disputed-names";
/// A serving certificate needs a name. The approver grants this one, which no host has, to every node.
const NO_NAME: &str = "_no-name.kubelet.invalid";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Generate(#[from] rcgen::Error),
    #[error("{0}")]
    Api(#[from] api_client::Error),
    #[error("the request was denied: {0}")]
    Denied(Str),
    #[error("the request was failed: {0}")]
    Failed(Str),
    #[error("the request was deleted")]
    Deleted,
    #[error("the issued certificate is not PEM: {0}")]
    NotPem(#[from] std::string::FromUtf8Error),
    #[error("{0}")]
    Io(#[from] io::Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Client,
    Server,
}

impl Purpose {
    fn name(self) -> &'static str {
        match self {
            Self::Client => "kubelet-client",
            Self::Server => "kubelet-server",
        }
    }

    fn signer(self) -> &'static str {
        match self {
            Self::Client => "kubernetes.io/kube-apiserver-client-kubelet",
            Self::Server => "kubernetes.io/kubelet-serving",
        }
    }

    fn usage(self) -> KeyUsage {
        match self {
            Self::Client => KeyUsage::ClientAuth,
            Self::Server => KeyUsage::ServerAuth,
        }
    }

    /// The file that holds both the certificate and the key.
    pub fn file(self, options: &Options) -> PathBuf {
        options.cert_dir.join(format!("{}-current.pem", self.name()))
    }
}

/// A certificate's `notBefore` and `notAfter`, in seconds since 1970.
fn validity(file: &Path) -> Option<(i64, i64)> {
    inspect(&fs::read(file).ok()?, |found| {
        (found.validity().not_before.timestamp(), found.validity().not_after.timestamp())
    })
}

/// The metrics of the certificates that this kubelet renews itself.
pub fn metrics_text(options: &Options) -> String {
    let mut page = Page::default();
    for (purpose, name, is_renewed) in [
        (Purpose::Client, "kubelet_certificate_manager_client_ttl_seconds", true),
        (Purpose::Server, "kubelet_certificate_manager_server_ttl_seconds", options.server_bootstrap),
    ] {
        if is_renewed && let Some((_, end)) = validity(&purpose.file(options)) {
            let left = time::Duration::seconds(end - OffsetDateTime::now_utc().unix_timestamp());
            page.gauge(name, "Seconds until the certificate expires").sample(&[], left.as_seconds_f64(), None);
        }
    }
    page.encode()
}

/// Applies a function to the first certificate in a PEM text.
fn inspect<T>(pem: &[u8], read: impl FnOnce(&X509Certificate) -> T) -> Option<T> {
    let block = Pem::iter_from_buffer(pem).flatten().find(|block| block.label == "CERTIFICATE")?;
    block.parse_x509().ok().map(|certificate| read(&certificate))
}

/// A certificate that is not valid yet counts as valid, because then this machine's clock is wrong.
pub fn has_expired(pem: &[u8]) -> bool {
    let end = inspect(pem, |certificate| certificate.validity().not_after.timestamp());
    end.is_none_or(|end| end < OffsetDateTime::now_utc().unix_timestamp())
}

pub fn is_valid(file: &Path) -> bool {
    fs::read(file).is_ok_and(|pem| !has_expired(&pem))
}

/// Whether a serving certificate is for this name, and for these addresses and no others.
pub fn names_exactly(file: &Path, name: &str, addresses: &[IpAddr]) -> bool {
    let compare = |certificate: &X509Certificate| {
        let Ok(Some(names)) = certificate.subject_alternative_name() else { return false };
        let names = &names.value.general_names;
        let certified = names.iter().filter_map(|name| match name {
            GeneralName::IPAddress(bytes) => {
                <[u8; 4]>::try_from(*bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok()
            }
            _ => None,
        });
        names.contains(&GeneralName::DNSName(name))
            && certified.collect::<BTreeSet<_>>() == addresses.iter().copied().collect()
    };
    fs::read(file).ok().and_then(|pem| inspect(&pem, compare)).unwrap_or(false)
}

/// Rotates the certificate once most of its lifetime has passed, and then returns. Without a certificate it never
/// returns.
pub async fn renewed(client: &Client, options: &Options, purpose: Purpose, addresses: &[IpAddr]) {
    let Some((begin, end)) = validity(&purpose.file(options)) else { return std::future::pending().await };
    let percent = rand::rng().random_range(70..90);
    let due = begin + (end - begin) / 100 * percent;
    while OffsetDateTime::now_utc().unix_timestamp() < due {
        // The sleep is short because the clock may be changed in the meantime.
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
    get(client, options, purpose, addresses, &|| ()).await;
}

/// Requests a certificate until one is issued for all names. `on_partial` is called when one for fewer is stored.
pub async fn get(
    client: &Client,
    options: &Options,
    purpose: Purpose,
    addresses: &[IpAddr],
    on_partial: &(dyn Fn() + Sync),
) {
    let tracker = ::host::failures::Tracker::new("kubelet");
    loop {
        let complete = async {
            while let Some(mut withheld) = request(client, options, purpose, addresses).await? {
                tracker.succeeded();
                on_partial();
                if withheld.wait(client).await? {
                    return withheld.store(options, purpose);
                }
            }
            Ok::<_, Error>(())
        };
        match complete.await {
            Ok(()) => return info!(purpose = purpose.name(), "a certificate was issued"),
            Err(error) => {
                warn!(purpose = purpose.name(), %error, "no certificate yet, retrying");
                tracker.failed(format!("its {} certificate is not issued: {error}", purpose.name()));
            }
        }
        match purpose {
            Purpose::Client => OPERATIONS.client_renew_errors.inc(),
            Purpose::Server => OPERATIONS.server_renew_errors.inc(),
        }
        // No event says that the API server is back or would now approve, so this is a backoff.
        tokio::time::sleep(RETRY).await;
    }
}

/// Gets a certificate and stores it. Disputed names are left out, since the API server needs only the subject. The
/// request for all names is then returned: it is approved when the dispute ends, or by an administrator.
pub async fn request(
    client: &Client,
    options: &Options,
    purpose: Purpose,
    addresses: &[IpAddr],
) -> Result<Option<Pending>, Error> {
    let mut name = Some(options.node_name.as_str());
    let mut addresses = addresses.to_vec();
    let mut withheld = None;
    loop {
        let mut pending = Pending::submit(client, options, purpose, name, &addresses).await?;
        if pending.wait(client).await? {
            return pending.store(options, purpose).map(|()| withheld);
        }
        let disputed = pending.request.annotation(DISPUTED).unwrap_or_default();
        let is_free = |host: &str| disputed.split(',').all(|listed| listed != host);
        let before = (name, addresses.len());
        name = name.filter(|name| is_free(name));
        addresses.retain(|address| is_free(&address.to_string()));
        if (name, addresses.len()) == before {
            return Err(Error::Denied(disputed.into()));
        }
        warn!(disputed, request = pending.request.name(), "names are left out of the serving certificate for now");
        withheld.get_or_insert(pending);
    }
}

/// A CertificateSigningRequest that was submitted, and its private key (PEM).
pub struct Pending {
    request: CertificateSigningRequest,
    key: String,
}

impl Pending {
    async fn submit(
        client: &Client,
        options: &Options,
        purpose: Purpose,
        name: Option<&str>,
        addresses: &[IpAddr],
    ) -> Result<Self, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{}", options.node_name));
        if purpose == Purpose::Server {
            if let Some(name) = name.or(addresses.is_empty().then_some(NO_NAME)) {
                params.subject_alt_names.push(SanType::DnsName(name.try_into()?));
            }
            params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
        }
        let key = KeyPair::generate()?;
        let mut request = CertificateSigningRequest::default();
        request.metadata.generate_name = "csr-".into();
        request.spec.request = params.serialize_request(&key)?.pem()?.into_bytes().into();
        request.spec.signer_name = purpose.signer().into();
        request.spec.usages = [KeyUsage::DigitalSignature, purpose.usage()].into();
        Ok(Self { request: client.api().create(&request).await?, key: key.serialize_pem() })
    }

    /// Returns true when the request has its certificate, and false when the list of disputed names changes.
    async fn wait(&mut self, client: &Client) -> Result<bool, Error> {
        let disputed = self.request.annotation(DISPUTED).map(str::to_owned);
        let request = &mut self.request;
        let resource = Resource::of::<CertificateSigningRequest>();
        let selection = Selection::all().fields(format!("metadata.name={}", request.name()));
        loop {
            let mut changes = client.watch(&resource, &selection, request.resource_version()).await?;
            loop {
                if let Some(condition) = request.status.conditions.find(RequestConditionType::Denied) {
                    return Err(Error::Denied(condition.message.clone()));
                }
                if let Some(condition) = request.status.conditions.find(RequestConditionType::Failed) {
                    return Err(Error::Failed(condition.message.clone()));
                }
                if !request.status.certificate.is_empty() {
                    return Ok(true);
                }
                if request.annotation(DISPUTED) != disputed.as_deref() {
                    return Ok(false);
                }
                match changes.next().await {
                    Some(Ok(WatchEvent::Added(new) | WatchEvent::Modified(new))) => {
                        *request = CertificateSigningRequest::from_json(&new).map_err(api_client::Error::from)?;
                    }
                    Some(Ok(WatchEvent::Bookmark(version))) => request.metadata.resource_version = version.into(),
                    Some(Ok(WatchEvent::Deleted(_))) => return Err(Error::Deleted),
                    Some(Err(error)) => return Err(error.into()),
                    // The server ends watches after some minutes.
                    None => break,
                }
            }
        }
    }

    fn store(&self, options: &Options, purpose: Purpose) -> Result<(), Error> {
        let chain = String::from_utf8(self.request.status.certificate.to_vec())?;
        Ok(store(options, purpose, &chain, &self.key).map_err(at(&options.cert_dir))?)
    }
}

fn store(options: &Options, purpose: Purpose, chain: &str, key: &str) -> io::Result<()> {
    fs::create_dir_all(&options.cert_dir)?;
    let stamp = format_description!("[year]-[month]-[day]-[hour]-[minute]-[second]");
    let stamp = OffsetDateTime::now_utc().format(&stamp).map_err(io::Error::other)?;
    let file = options.cert_dir.join(format!("{}-{stamp}.pem", purpose.name()));
    atomic_file::replace(&file, format!("{chain}{}", pki::with_sec1_key(key).as_deref().unwrap_or(key)), 0o600)?;
    atomic_file::replace_link(&purpose.file(options), &file)
}

/// Rewrites the PKCS #8 client key of an earlier release in the form that every client library reads.
pub fn convert_client_key(options: &Options) {
    let Ok(file) = Purpose::Client.file(options).canonicalize() else { return };
    if let Some(pem) = fs::read_to_string(&file).ok().and_then(|pem| pki::with_sec1_key(&pem))
        && let Err(error) = atomic_file::replace(&file, pem, 0o600)
    {
        warn!(%error, file = %file.display(), "cannot rewrite the key in a form that Java clients read");
    }
}

/// Writes the node's kubeconfig, with the cluster of the bootstrap kubeconfig.
pub fn write_kubeconfig(options: &Options, bootstrap: &Path, own: &Path) -> Result<(), Error> {
    let cluster = api_client::Kubeconfig::current_cluster(bootstrap)?;
    let file = Purpose::Client.file(options);
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "default-context",
        "clusters": [{"name": "default-cluster", "cluster": cluster}],
        "users": [{"name": "default-auth", "user": {"client-certificate": file, "client-key": file}}],
        "contexts": [{
            "name": "default-context",
            "context": {"cluster": "default-cluster", "user": "default-auth", "namespace": "default"},
        }],
    });
    own.parent().map_or(Ok(()), fs::create_dir_all)?;
    Ok(atomic_file::replace(own, config.to_string(), 0o600)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_and_kubeconfig_are_stored_for_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { cert_dir: directory.path().join("pki"), ..Options::default() };
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec!["n".into()]).unwrap().self_signed(&key).unwrap();
        let file = Purpose::Client.file(&options);
        assert!(!is_valid(&file));
        store(&options, Purpose::Client, &certificate.pem(), &key.serialize_pem()).unwrap();
        store(&options, Purpose::Client, &certificate.pem(), &key.serialize_pem()).unwrap();
        assert!(is_valid(&file));
        let stored = fs::read_to_string(&file).unwrap();
        assert!(stored.contains("BEGIN EC PRIVATE KEY"));
        // This is how earlier releases stored it.
        fs::write(&file, certificate.pem() + &key.serialize_pem()).unwrap();
        convert_client_key(&options);
        assert_eq!((fs::read_to_string(&file).unwrap(), file.is_symlink()), (stored, true));

        let first = directory.path().join("bootstrap");
        let own = directory.path().join("kubeconfig");
        let text = "current-context: c\ncontexts: [{name: c, context: {cluster: k, user: t}}]\n\
                    clusters: [{name: k, cluster: {server: 'http://127.0.0.1:1'}}]\n\
                    users: [{name: t, user: {token: x}}]\n";
        fs::write(&first, text).unwrap();
        write_kubeconfig(&options, &first, &own).unwrap();
        Client::from_kubeconfig(&own).unwrap();
        assert!(!fs::read_to_string(own).unwrap().contains("token"));
    }

    #[test]
    fn a_serving_certificate_fits_only_its_addresses() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let params = CertificateParams::new(["n", "10.0.0.1", "fd00::1"].map(str::to_owned)).unwrap();
        fs::write(&file, params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()).unwrap();
        let fits = |name, addresses: &[&str]| {
            names_exactly(file.path(), name, &addresses.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>())
        };
        assert!(fits("n", &["fd00::1", "10.0.0.1"]));
        assert!(
            !fits("n", &["10.0.0.2", "fd00::1"]) && !fits("n", &["10.0.0.1"]) && !fits("m", &["10.0.0.1", "fd00::1"])
        );
    }
}
