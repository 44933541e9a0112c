//! A pod's flexVolume, inline or from a PersistentVolume, and its options for the driver.

use std::{collections::BTreeMap, sync::Arc};

use api_types::{
    ApiObject, Map, Str,
    core::{Pod, Secret, Volume},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;

use super::Cause;
use crate::volume::{Request, claim::Persistent};

/// The result of reading [`Source::secret`]. A failure matters only if the driver has to be called.
pub type FetchedSecret = Result<Option<Arc<Secret>>, api_client::Error>;

pub struct Source {
    pub(super) driver: Str,
    pub(super) read_only: bool,
    /// The namespace and the name.
    pub secret: Option<(Str, Str)>,
    fs_type: Str,
    options: Map<Str>,
}

impl Source {
    /// `None` if the entry of `spec.volumes` is not a flexVolume.
    pub fn of(pod: &Pod, entry: &Volume, persistent: Option<&Persistent>) -> Option<Self> {
        let reference = |namespace: &Str, name: &Str| {
            let namespace = if namespace.is_empty() { &pod.metadata.namespace } else { namespace };
            (!name.is_empty()).then(|| (namespace.clone(), name.clone()))
        };
        if let Some(persistent) = persistent {
            let source = persistent.spec.flex_volume.as_ref()?;
            return Some(Self {
                driver: source.driver.clone(),
                read_only: source.read_only || persistent.never_written,
                secret: source.secret_ref.as_ref().and_then(|secret| reference(&secret.namespace, &secret.name)),
                fs_type: source.fs_type.clone(),
                options: source.options.clone(),
            });
        }
        let source = entry.flex_volume.as_ref()?;
        Some(Self {
            driver: source.driver.clone(),
            read_only: source.read_only,
            secret: source.secret_ref.as_ref().and_then(|secret| reference(&pod.metadata.namespace, &secret.name)),
            fs_type: source.fs_type.clone(),
            options: source.options.clone(),
        })
    }

    /// The JSON argument of `mount`, and the secret's values both as they are and as the driver gets them.
    pub(super) fn mount_options(
        &self,
        request: &Request,
        secret: FetchedSecret,
    ) -> Result<(String, Vec<String>), Cause> {
        let mut options: BTreeMap<String, String> =
            self.options.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let mut add = |key: &str, value: &str| options.insert(format!("kubernetes.io/{key}"), value.to_owned());
        add("fsType", &self.fs_type);
        add("readwrite", if self.read_only { "ro" } else { "rw" });
        add("pvOrVolumeName", request.name());
        add("pod.name", request.pod.name());
        add("pod.namespace", request.pod.namespace());
        add("pod.uid", request.pod.uid());
        add("serviceAccount.name", &request.pod.spec.service_account_name);
        if let Some(group) = request.fs_group() {
            add("mounterArgs.FsGroup", &group.to_string());
        }
        let mut secrets = Vec::new();
        if let Some(secret) = self.check_secret(secret)? {
            for (key, value) in secret.data.iter() {
                let encoded = STANDARD.encode(&**value);
                add(&format!("secret/{key}"), &encoded);
                secrets.extend([encoded, String::from_utf8_lossy(value).into_owned()]);
            }
        }
        Ok((json!(options).to_string(), secrets))
    }

    /// As upstream, a driver gets only secrets whose type is its name.
    fn check_secret(&self, fetched: FetchedSecret) -> Result<Option<Arc<Secret>>, Cause> {
        let Some((namespace, name)) = &self.secret else { return Ok(None) };
        let name = format!("{namespace}/{name}");
        match fetched {
            Ok(Some(secret)) if secret.type_.as_str() == self.driver.as_str() => Ok(Some(secret)),
            Ok(Some(_)) => Err(Cause::SecretType(name)),
            Ok(None) => Err(Cause::SecretNotFound(name)),
            Err(source) => Err(Cause::Secret { name, source }),
        }
    }
}
