//! The environment of a container.

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::Arc,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{Object, ObjectExt};

use super::{
    env_file,
    expansion::expand,
    fields::{Facts, field, resource},
};

/// Objects that a container's variables come from, by name. None: there is no such object.
#[derive(Default)]
pub struct Sources {
    pub config_maps: HashMap<String, Option<Arc<Object>>>,
    pub secrets: HashMap<String, Option<Arc<Object>>>,
    /// The directories of the pod's volumes, for `fileKeyRef`.
    pub volumes: HashMap<String, PathBuf>,
}

/// The names of the config maps and secrets that [`variables`] will ask for.
pub fn references(container: &Object) -> (Vec<&str>, Vec<&str>) {
    let named = |list: &str, pointer: &str| {
        let names = container.items(list).iter().map(|entry| entry.text(pointer)).filter(|name| !name.is_empty());
        names.collect::<Vec<_>>()
    };
    let mut config_maps = named("/envFrom", "/configMapRef/name");
    config_maps.extend(named("/env", "/valueFrom/configMapKeyRef/name"));
    let mut secrets = named("/envFrom", "/secretRef/name");
    secrets.extend(named("/env", "/valueFrom/secretKeyRef/name"));
    (config_maps, secrets)
}

/// Each variable with its value. `services` are those that the pod may know.
pub fn variables(
    pod: &Object,
    container: &Object,
    services: &BTreeMap<String, String>,
    sources: &Sources,
    facts: &Facts,
) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    for from in container.items("/envFrom") {
        let prefix = from.text("/prefix");
        for (reference, kind) in [("configMapRef", Kind::ConfigMap), ("secretRef", Kind::Secret)] {
            let Some(reference) = from.get(reference) else { continue };
            let Some(object) = sources.find(kind, reference)? else { continue };
            for key in object.map("/data").into_iter().flatten().map(|(key, _)| key) {
                if let Some(value) = kind.value(&object, key) {
                    variables.insert(format!("{prefix}{key}"), value);
                }
            }
        }
    }
    for variable in container.items("/env") {
        let name = variable.text("/name");
        let value = match (variable.text("/value"), variable.get("valueFrom")) {
            ("", Some(from)) => match value_from(pod, container, from, sources, facts)? {
                Some(value) => value,
                None => continue,
            },
            (text, _) => expand(text, |name| variables.get(name).or_else(|| services.get(name)).map(String::as_str)),
        };
        variables.insert(name.to_owned(), value);
    }
    for (name, value) in services {
        variables.entry(name.clone()).or_insert_with(|| value.clone());
    }
    Ok(variables)
}

fn value_from(
    pod: &Object,
    container: &Object,
    from: &Object,
    sources: &Sources,
    facts: &Facts,
) -> Result<Option<String>, String> {
    if let Some(reference) = from.get("fieldRef") {
        return field(pod, reference.text("/fieldPath"), facts).map(Some);
    }
    if let Some(reference) = from.get("resourceFieldRef") {
        return resource(pod, Some(container), reference, facts).map(Some);
    }
    if let Some(reference) = from.get("fileKeyRef") {
        let (volume, path, key) = (reference.text("/volumeName"), reference.text("/path"), reference.text("/key"));
        let directory = sources.volumes.get(volume).ok_or_else(|| format!("fileKeyRef: no volume \"{volume}\""))?;
        return match env_file::read(directory, path, key) {
            Ok(None) if !reference.flag("/optional") => {
                Err(format!("couldn't find key {key} in file \"{path}\" of volume \"{volume}\""))
            }
            read => read.map_err(|error| format!("env file \"{path}\" of volume \"{volume}\": {error}")),
        };
    }
    for (reference, kind) in [("configMapKeyRef", Kind::ConfigMap), ("secretKeyRef", Kind::Secret)] {
        let Some(reference) = from.get(reference) else { continue };
        let Some(object) = sources.find(kind, reference)? else { return Ok(None) };
        let key = reference.text("/key");
        return match kind.value(&object, key) {
            None if !reference.flag("/optional") => {
                let (kind, namespace, name) = (kind.name(), pod.namespace(), reference.text("/name"));
                Err(format!("couldn't find key {key} in {kind} {namespace}/{name}"))
            }
            value => Ok(value),
        };
    }
    Ok(None)
}

#[derive(Clone, Copy)]
enum Kind {
    ConfigMap,
    Secret,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::ConfigMap => "ConfigMap",
            Self::Secret => "Secret",
        }
    }

    fn value(self, object: &Object, key: &str) -> Option<String> {
        let text = object["data"][key].as_str()?;
        match self {
            Self::ConfigMap => Some(text.to_owned()),
            Self::Secret => Some(String::from_utf8_lossy(&BASE64_STANDARD.decode(text).ok()?).into_owned()),
        }
    }
}

impl Sources {
    /// None if it is missing and may be.
    fn find(&self, kind: Kind, reference: &Object) -> Result<Option<Arc<Object>>, String> {
        let name = reference.text("/name");
        let found = match kind {
            Kind::ConfigMap => self.config_maps.get(name),
            Kind::Secret => self.secrets.get(name),
        };
        match found.cloned().flatten() {
            None if !reference.flag("/optional") => Err(format!("{} \"{name}\" not found", kind.name().to_lowercase())),
            found => Ok(found),
        }
    }
}

/// What a pod is told of the services: those of its namespace, and always the API's own.
pub fn of_services(services: &[Arc<Object>], namespace: &str, links: bool) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    let api = |service: &Object| service.namespace() == "default" && service.name() == "kubernetes";
    let mut known: Vec<&Arc<Object>> = services
        .iter()
        .filter(|service| !matches!(service.text("/spec/clusterIP"), "" | "None"))
        .filter(|service| api(service) || (links && service.namespace() == namespace))
        .collect();
    // A service of the pod's own namespace wins over the API's.
    known.sort_by_key(|service| service.namespace() == namespace);
    for service in known {
        let ports = service.items("/spec/ports");
        let Some(first) = ports.first() else { continue };
        let address = service.text("/spec/clusterIP");
        let upper = |name: &str| name.replace('-', "_").to_uppercase();
        let prefix = upper(service.name());
        let number = |port: &Object| port.int("/port").unwrap_or_default();
        variables.insert(format!("{prefix}_SERVICE_HOST"), address.to_owned());
        variables.insert(format!("{prefix}_SERVICE_PORT"), number(first).to_string());
        for (index, port) in ports.iter().enumerate() {
            let (name, number) = (port.text("/name"), number(port));
            if !name.is_empty() {
                variables.insert(format!("{prefix}_SERVICE_PORT_{}", upper(name)), number.to_string());
            }
            let protocol = port["protocol"].as_str().unwrap_or("TCP");
            let lower = protocol.to_lowercase();
            let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
            let url = format!("{lower}://{host}:{number}");
            if index == 0 {
                variables.insert(format!("{prefix}_PORT"), url.clone());
            }
            let port = format!("{prefix}_PORT_{number}_{protocol}");
            variables.insert(format!("{port}_PROTO"), lower);
            variables.insert(format!("{port}_PORT"), number.to_string());
            variables.insert(format!("{port}_ADDR"), address.to_owned());
            variables.insert(port, url);
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn order_and_references() {
        let service = |namespace: &str, name: &str| {
            let ports = json!([{"name": "web-ui", "port": 80, "protocol": "TCP"}]);
            Arc::new(json!({
                "metadata": {"namespace": namespace, "name": name}, "spec": {"clusterIP": "10.96.0.1", "ports": ports},
            }))
        };
        let services = [service("default", "kubernetes"), service("a", "my-db"), service("b", "other")];
        assert_eq!(of_services(&services, "a", false).len(), 8);
        let services = of_services(&services, "a", true);
        assert_eq!(services["MY_DB_SERVICE_PORT_WEB_UI"], "80");
        assert_eq!(services["MY_DB_PORT_80_TCP"], "tcp://10.96.0.1:80");
        assert!(!services.contains_key("OTHER_SERVICE_HOST"));

        let mut sources = Sources::default();
        sources.config_maps.insert("c".into(), Some(Arc::new(json!({"data": {"K": "v", "L": "w"}}))));
        sources.secrets.insert("s".into(), Some(Arc::new(json!({"data": {"p": "cHc="}}))));
        sources.secrets.insert("gone".into(), None);
        let pod = json!({"metadata": {"namespace": "a", "name": "p", "labels": {"x": "y"}}});
        let container = json!({
            "envFrom": [{"prefix": "C_", "configMapRef": {"name": "c"}}, {"secretRef": {"name": "gone", "optional": true}}],
            "env": [
                {"name": "C_L", "value": "over"},
                {"name": "A", "value": "$(C_K) $(MY_DB_SERVICE_PORT) $(LATER) $$(C_K)"},
                {"name": "LATER", "value": "x"},
                {"name": "P", "valueFrom": {"secretKeyRef": {"name": "s", "key": "p"}}},
                {"name": "X", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['x']"}}},
            ],
        });
        let variables = |container| variables(&pod, container, &services, &sources, &Facts::default());
        let made = variables(&container).unwrap();
        assert_eq!(made["A"], "v 80 $(LATER) $(C_K)");
        assert_eq!((made["C_L"].as_str(), made["P"].as_str(), made["X"].as_str()), ("over", "pw", "y"));

        let missing = json!({"env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "no"}}}]});
        assert_eq!(variables(&missing).unwrap_err(), "couldn't find key no in ConfigMap a/c");
        let missing = json!({"envFrom": [{"secretRef": {"name": "gone"}}]});
        assert_eq!(variables(&missing).unwrap_err(), "secret \"gone\" not found");
    }
}
