//! The ConfigMaps and Secrets that a pod refers to.

use std::{collections::HashMap, sync::Arc};

use api_types::{
    Str,
    core::{ConfigMap, Container, Pod, Secret, Volume},
};

/// Names in the pod's namespace. A name may occur more than once.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References<'a> {
    pub config_maps: Vec<&'a str>,
    pub secrets: Vec<&'a str>,
}

/// The objects behind [`References`], by name. The value is `None` for an object that does not exist.
#[derive(Default)]
pub struct Sources {
    pub config_maps: HashMap<String, Option<Arc<ConfigMap>>>,
    pub secrets: HashMap<String, Option<Arc<Secret>>>,
}

impl<'a> References<'a> {
    /// The references in `env` and `envFrom`.
    pub fn of_container(container: &'a Container) -> Self {
        let mut references = Self::default();
        for from in &container.env_from {
            let config_map = from.config_map_ref.as_ref().map(|source| &source.name);
            references.add(config_map, from.secret_ref.as_ref().map(|source| &source.name));
        }
        for from in container.env.iter().filter_map(|variable| variable.value_from.as_ref()) {
            let config_map = from.config_map_key_ref.as_ref().map(|source| &source.name);
            references.add(config_map, from.secret_key_ref.as_ref().map(|source| &source.name));
        }
        references
    }

    pub fn of_volume(volume: &'a Volume) -> Self {
        let mut references = Self::default();
        let config_map = volume.config_map.as_ref().map(|source| &source.name);
        references.add(config_map, volume.secret.as_ref().map(|source| &source.secret_name));
        for projection in volume.projected.iter().flat_map(|projected| &projected.sources) {
            let config_map = projection.config_map.as_ref().map(|source| &source.name);
            references.add(config_map, projection.secret.as_ref().map(|source| &source.name));
        }
        references
    }

    /// The references of all volumes and containers, and the image pull secrets.
    pub fn of_pod(pod: &'a Pod) -> Self {
        let mut all = Self::default();
        let of_volumes = pod.spec.volumes.iter().map(Self::of_volume);
        for references in of_volumes.chain(pod.spec.all_containers().map(Self::of_container)) {
            all.config_maps.extend(references.config_maps);
            all.secrets.extend(references.secrets);
        }
        all.secrets.extend(pod.spec.image_pull_secrets.iter().filter_map(|secret| secret.name.non_empty()));
        all
    }

    fn add(&mut self, config_map: Option<&'a Str>, secret: Option<&'a Str>) {
        self.config_maps.extend(config_map.and_then(Str::non_empty));
        self.secrets.extend(secret.and_then(Str::non_empty));
    }
}
