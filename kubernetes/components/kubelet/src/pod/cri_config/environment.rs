//! The environment variables of a container (upstream's `makeEnvironmentVariables`).

use std::{collections::BTreeMap, sync::Arc};

use api_types::{
    ApiObject, Str,
    core::{ConfigMap, Container, EnvVarSource, FileKeySelector, Pod, Protocol, Secret, Service},
};

use super::env_file;
use crate::{
    spec::{
        downward_api,
        expansion::{Budget, TooLarge, expand},
        references::Sources,
    },
    volume::Volumes,
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{resource} \"{name}\" not found")]
    ObjectNotFound { resource: &'static str, name: Str },
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    KeyNotFound { key: Str, kind: &'static str, namespace: Str, name: Str },
    #[error(transparent)]
    DownwardApi(#[from] downward_api::Error),
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error("fileKeyRef: no volume \"{0}\"")]
    VolumeNotFound(Str),
    #[error("couldn't find key {key} in file \"{path}\" of volume \"{volume}\"")]
    FileKeyNotFound { key: Str, path: Str, volume: Str },
    #[error("env file \"{path}\" of volume \"{volume}\": {source}")]
    File { path: Str, volume: Str, source: env_file::Error },
}

const ENVIRONMENT: &str = "the container's environment";
/// What a variable costs a process besides its name and value: a pointer, `=` and a zero byte.
const VARIABLE_OVERHEAD: usize = 10;

/// Variables within a budget. One that is replaced still counts, so the budget also bounds the time.
struct Variables {
    values: BTreeMap<String, String>,
    budget: Budget,
}

impl Variables {
    fn new(subject: &'static str) -> Self {
        Self { values: BTreeMap::new(), budget: Budget::of_process(subject) }
    }

    fn set(&mut self, name: String, value: String) -> Result<(), TooLarge> {
        self.budget.spend(name.len() + value.len() + VARIABLE_OVERHEAD)?;
        self.values.insert(name, value);
        Ok(())
    }
}

/// Where the values come from, besides the pod itself.
pub struct Inputs<'a> {
    /// The result of [`of_services`].
    pub services: &'a BTreeMap<String, String>,
    pub sources: &'a Sources,
    pub volumes: &'a Volumes,
    pub context: &'a downward_api::Context,
}

/// `env` takes precedence over `envFrom`, and both over the variables for services.
pub fn variables(pod: &Pod, container: &Container, inputs: &Inputs) -> Result<BTreeMap<String, String>, Error> {
    let mut variables = Variables::new(ENVIRONMENT);
    for from in &container.env_from {
        let name = |key: &Str| format!("{}{key}", from.prefix);
        if let Some(reference) = &from.config_map_ref
            && let Some(config_map) = config_map(inputs.sources, &reference.name, reference.optional)?
        {
            config_map.data.iter().try_for_each(|(key, value)| variables.set(name(key), value.to_string()))?;
        }
        if let Some(reference) = &from.secret_ref
            && let Some(secret) = secret(inputs.sources, &reference.name, reference.optional)?
        {
            secret
                .data
                .iter()
                .try_for_each(|(key, value)| variables.set(name(key), String::from_utf8_lossy(value).into()))?;
        }
    }
    for variable in &container.env {
        let value = match variable.value_from.as_ref().filter(|_| variable.value.is_empty()) {
            Some(from) => value_from(pod, container, from, inputs)?,
            None => {
                let lookup =
                    |name: &str| variables.values.get(name).or_else(|| inputs.services.get(name)).map(String::as_str);
                Some(expand(&variable.value, lookup, &mut Budget::of_process(ENVIRONMENT))?)
            }
        };
        if let Some(value) = value {
            variables.set(variable.name.to_string(), value)?;
        }
    }
    for (name, value) in inputs.services {
        if !variables.values.contains_key(name) {
            variables.set(name.clone(), value.clone())?;
        }
    }
    Ok(variables.values)
}

/// Returns `None` if an optional source or key is missing.
fn value_from(pod: &Pod, container: &Container, from: &EnvVarSource, inputs: &Inputs) -> Result<Option<String>, Error> {
    let key_not_found = |kind, name: &Str, key: &Str| Error::KeyNotFound {
        key: key.clone(),
        kind,
        namespace: pod.metadata.namespace.clone(),
        name: name.clone(),
    };
    if let Some(selector) = &from.field_ref {
        Ok(Some(downward_api::field(pod, &selector.field_path, inputs.context)?))
    } else if let Some(selector) = &from.resource_field_ref {
        Ok(Some(downward_api::resource(pod, Some(container), selector, inputs.context)?))
    } else if let Some(selector) = &from.file_key_ref {
        from_file(selector, inputs.volumes)
    } else if let Some(selector) = &from.config_map_key_ref {
        let config_map = config_map(inputs.sources, &selector.name, selector.optional)?;
        let value = config_map.and_then(|config_map| config_map.data.get(&selector.key)).map(Into::into);
        required(value, selector.optional, || key_not_found("ConfigMap", &selector.name, &selector.key))
    } else if let Some(selector) = &from.secret_key_ref {
        let secret = secret(inputs.sources, &selector.name, selector.optional)?;
        let value = secret.and_then(|secret| secret.data.get(&selector.key));
        let value = value.map(|value| String::from_utf8_lossy(value).into_owned());
        required(value, selector.optional, || key_not_found("Secret", &selector.name, &selector.key))
    } else {
        Ok(None)
    }
}

fn from_file(selector: &FileKeySelector, volumes: &Volumes) -> Result<Option<String>, Error> {
    let FileKeySelector { volume_name: volume, path, key, optional, .. } = selector.clone();
    let Some(mounted) = volumes.get(volume.as_str()) else { return Err(Error::VolumeNotFound(volume)) };
    match env_file::read(&mounted.path, &path, &key) {
        Ok(value) => required(value, optional, || Error::FileKeyNotFound { key, path, volume }),
        Err(source) => Err(Error::File { path, volume, source }),
    }
}

/// Turns a missing value into an error, unless it is optional.
fn required<T>(value: Option<T>, optional: Option<bool>, error: impl FnOnce() -> Error) -> Result<Option<T>, Error> {
    if value.is_none() && optional != Some(true) { Err(error()) } else { Ok(value) }
}

fn config_map<'a>(sources: &'a Sources, name: &Str, optional: Option<bool>) -> Result<Option<&'a ConfigMap>, Error> {
    let found = sources.config_maps.get(name.as_str()).and_then(Option::as_deref);
    required(found, optional, || Error::ObjectNotFound { resource: "configmap", name: name.clone() })
}

fn secret<'a>(sources: &'a Sources, name: &Str, optional: Option<bool>) -> Result<Option<&'a Secret>, Error> {
    let found = sources.secrets.get(name.as_str()).and_then(Option::as_deref);
    required(found, optional, || Error::ObjectNotFound { resource: "secret", name: name.clone() })
}

/// The variables for the `kubernetes` Service and, with `links`, for the Services of the pod's namespace.
pub fn of_services(services: &[Arc<Service>], namespace: &str, links: bool) -> Result<BTreeMap<String, String>, Error> {
    let mut variables = Variables::new("the variables for Services, which enableServiceLinks: false turns off,");
    let is_api = |service: &Service| service.namespace() == "default" && service.name() == "kubernetes";
    let mut visible: Vec<&Arc<Service>> = services
        .iter()
        .filter(|service| !matches!(service.spec.cluster_ip.as_str(), "" | "None"))
        .filter(|service| is_api(service) || (links && service.namespace() == namespace))
        .collect();
    // A Service named `kubernetes` in the pod's namespace takes precedence, so it comes last.
    visible.sort_by_key(|service| service.namespace() == namespace);
    for service in visible {
        let Some(first) = service.spec.ports.first() else { continue };
        let address = service.spec.cluster_ip.as_str();
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        let upper = |name: &str| name.replace('-', "_").to_uppercase();
        let prefix = upper(service.name());
        variables.set(format!("{prefix}_SERVICE_HOST"), address.to_owned())?;
        variables.set(format!("{prefix}_SERVICE_PORT"), first.port.to_string())?;
        for (index, port) in service.spec.ports.iter().enumerate() {
            let number = port.port;
            if let Some(name) = port.name.non_empty() {
                variables.set(format!("{prefix}_SERVICE_PORT_{}", upper(name)), number.to_string())?;
            }
            let protocol = if port.protocol == Protocol::Unset { "TCP" } else { port.protocol.as_str() };
            let scheme = protocol.to_lowercase();
            let url = format!("{scheme}://{host}:{number}");
            if index == 0 {
                variables.set(format!("{prefix}_PORT"), url.clone())?;
            }
            let port = format!("{prefix}_PORT_{number}_{protocol}");
            variables.set(format!("{port}_PROTO"), scheme)?;
            variables.set(format!("{port}_PORT"), number.to_string())?;
            variables.set(format!("{port}_ADDR"), address.to_owned())?;
            variables.set(port, url)?;
        }
    }
    Ok(variables.values)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn variables_have_their_precedence_and_refer_to_earlier_ones() {
        let service = |namespace: &str, name: &str| {
            let ports = json!([{"name": "web-ui", "port": 80, "protocol": "TCP"}]);
            Arc::new(fixture(json!({
                "metadata": {"namespace": namespace, "name": name}, "spec": {"clusterIP": "10.96.0.1", "ports": ports},
            })))
        };
        let services = [service("default", "kubernetes"), service("a", "my-db"), service("b", "other")];
        assert_eq!(of_services(&services, "a", false).unwrap().len(), 8);
        let services = of_services(&services, "a", true).unwrap();
        assert_eq!(services["MY_DB_SERVICE_PORT_WEB_UI"], "80");
        assert_eq!(services["MY_DB_PORT_80_TCP"], "tcp://10.96.0.1:80");
        assert!(!services.contains_key("OTHER_SERVICE_HOST"));

        let mut sources = Sources::default();
        sources.config_maps.insert("c".into(), Some(Arc::new(fixture(json!({"data": {"K": "v", "L": "w"}})))));
        sources.secrets.insert("s".into(), Some(Arc::new(fixture(json!({"data": {"p": "cHc="}})))));
        sources.secrets.insert("gone".into(), None);
        let pod = fixture(json!({"metadata": {"namespace": "a", "name": "p", "labels": {"x": "y"}}}));
        let container = json!({
            "envFrom": [
                {"prefix": "C_", "configMapRef": {"name": "c"}},
                {"secretRef": {"name": "gone", "optional": true}},
            ],
            "env": [
                {"name": "C_L", "value": "over"},
                {"name": "A", "value": "$(C_K) $(MY_DB_SERVICE_PORT) $(LATER) $$(C_K)"},
                {"name": "LATER", "value": "x"},
                {"name": "P", "valueFrom": {"secretKeyRef": {"name": "s", "key": "p"}}},
                {"name": "X", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['x']"}}},
            ],
        });
        let (volumes, context) = Default::default();
        let inputs = Inputs { services: &services, sources: &sources, volumes: &volumes, context: &context };
        let variables = |container| variables(&pod, &fixture(container), &inputs);
        let values = variables(container).unwrap();
        assert_eq!(values["A"], "v 80 $(LATER) $(C_K)");
        assert_eq!((values["C_L"].as_str(), values["P"].as_str(), values["X"].as_str()), ("over", "pw", "y"));

        let missing = json!({"env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "no"}}}]});
        assert_eq!(variables(missing).unwrap_err().to_string(), "couldn't find key no in ConfigMap a/c");
        let missing = json!({"envFrom": [{"secretRef": {"name": "gone"}}]});
        assert_eq!(variables(missing).unwrap_err().to_string(), "secret \"gone\" not found");
    }

    #[test]
    fn a_small_pod_cannot_make_a_huge_environment() {
        let mut sources = Sources::default();
        let large = fixture(json!({"data": {"K": "v".repeat(1 << 20)}}));
        sources.config_maps.insert("c".into(), Some(Arc::new(large)));
        let (services, volumes, context) = Default::default();
        let inputs = Inputs { services: &services, sources: &sources, volumes: &volumes, context: &context };
        let reference = json!({"name": "A", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "K"}}});
        for (list, first, repeated) in [
            ("env", json!({"name": "A", "value": "x"}), json!({"name": "A", "value": "$(A)$(A)"})),
            ("env", reference.clone(), reference),
            ("envFrom", json!({}), json!({"configMapRef": {"name": "c"}})),
        ] {
            let with = |count| {
                let items = [vec![first.clone()], vec![repeated.clone(); count]].concat();
                variables(&Pod::default(), &fixture(json!({list: items})), &inputs).map(drop)
            };
            with(6).unwrap();
            let refused = with(100).unwrap_err().to_string();
            assert_eq!(refused, "the container's environment would take more than 8388608 bytes", "{repeated}");
        }
    }
}
