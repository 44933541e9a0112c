//! Fills a new store with the objects of a backup, except those that lead to the original or give access to it.

use client::{Client, Put};
use restore::export;
use schema::ObjectExt as _;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::directory::Directory;

/// The prefixes of keys that are left out.
const PREFIXES_LEFT_OUT: [&str; 3] = [
    "/registry/secrets/kube-system/bootstrap-token-",
    "/registry/certificatesigningrequests/",
    "/registry/masterleases/",
];
/// The objects with the addresses and the authorities of the original's API servers.
const KEYS_LEFT_OUT: [&str; 4] = [
    "/registry/configmaps/kube-public/cluster-info",
    "/registry/configmaps/kube-system/extension-apiserver-authentication",
    "/registry/services/endpoints/default/kubernetes",
    "/registry/endpointslices/default/kubernetes",
];
const API_SERVICES: &str = "/registry/apiregistration.k8s.io/apiservices/";
const WEBHOOKS: [&str; 2] = ["/registry/mutatingwebhookconfigurations/", "/registry/validatingwebhookconfigurations/"];
const DEFINITIONS: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";

/// What was found in the backup.
#[derive(Default)]
pub struct Copied {
    pub nodes: Vec<String>,
    pub service_ranges: Vec<String>,
    objects: usize,
    webhooks: Vec<String>,
    conversions: Vec<String>,
    aggregated_apis: Vec<String>,
}

impl Copied {
    /// Returns the value that the copy gets for a key, if any.
    fn admit(&mut self, key: &str, mut value: Vec<u8>) -> anyhow::Result<Option<Vec<u8>>> {
        if KEYS_LEFT_OUT.contains(&key) || PREFIXES_LEFT_OUT.iter().any(|prefix| key.starts_with(prefix)) {
            return Ok(None);
        }
        if let Some(name) = key.strip_prefix(API_SERVICES) {
            // An API that is registered but unavailable would fail discovery, and so the deletion of namespaces.
            if export::decode(&value)?["spec"]["service"].is_object() {
                self.aggregated_apis.push(name.to_owned());
                return Ok(None);
            }
        } else if let Some(name) = key.strip_prefix(DEFINITIONS) {
            if export::decode(&value)?.text("/spec/conversion/strategy") == "Webhook" {
                self.conversions.push(name.to_owned());
            }
        } else if let Some(name) = WEBHOOKS.iter().find_map(|prefix| key.strip_prefix(prefix)) {
            self.webhooks.push(name.to_owned());
        } else if let Some(name) = key.strip_prefix("/registry/minions/") {
            self.nodes.push(name.to_owned());
        } else if key == "/registry/servicecidrs/kubernetes" {
            let ranges = export::decode(&value)?;
            self.service_ranges =
                ranges.items("/spec/cidrs").iter().filter_map(|range| range.as_str()).map(str::to_owned).collect();
        } else if key.starts_with("/registry/secrets/") {
            let mut secret = export::decode(&value)?;
            // The token is valid in the original. The copy's controller issues one of its own.
            if secret["type"] == "kubernetes.io/service-account-token" {
                secret["data"] = serde_json::json!({});
                value = serde_json::to_vec(&secret)?;
            }
        }
        self.objects += 1;
        Ok(Some(value))
    }

    fn print(&self, read: &export::Summary) {
        let revision = read.revision;
        let objects = self.objects;
        let nodes = self.nodes.len();
        eprintln!("This is a copy of revision {revision}, with {objects} objects and {nodes} nodes, now simulated.");
        if read.skipped > 0 {
            eprintln!("Encrypted objects that are left out: {}", read.skipped);
        }
        for (what, names) in [
            ("Admission webhooks that are not called", &self.webhooks),
            ("Custom resources that cannot be converted between versions", &self.conversions),
            ("Aggregated APIs that are left out", &self.aggregated_apis),
        ] {
            if !names.is_empty() {
                eprintln!("{what}: {}", names.join(", "));
            }
        }
    }
}

/// Copies the objects into the store at `endpoint`, and says how the copy differs from the original.
pub async fn load(
    options: &export::Options,
    directory: &Directory,
    endpoint: &str,
    stop: &CancellationToken,
) -> anyhow::Result<Copied> {
    let store = Client::with_options(vec![endpoint.to_owned()], client::Options::default())?;
    let mut copied = Copied::default();
    let write = |key: &str, value: Vec<u8>| {
        if let Some(value) = copied.admit(key, value)? {
            Handle::current().block_on(store.put(Put::new(key.to_owned(), value)))?;
        }
        anyhow::Ok(())
    };
    let read = export::each_object(options, directory.path(), stop, write).await?;
    copied.print(&read);
    Ok(copied)
}
