//! Alpha fields of Kubernetes 1.37 that ask something of the kubelet.

use api_types::{
    Json,
    core::{Container, GRPCProbeMode, HTTPGetAction, HTTPProtocol, KeyToPath, Pod, Volume, VolumeProjection},
};

use super::Unsupported;

/// Refuses such a field in the container, and in the volumes that it mounts.
pub fn check(pod: &Pod, container: &Container) -> Result<(), Unsupported> {
    for mount in &container.volume_mounts {
        refuse("bindMountOptions", Some(&mount.bind_mount_options).filter(|options| !options.is_empty()))?;
        pod.spec.volumes.iter().filter(|volume| volume.name == mount.name).try_for_each(check_volume)?;
    }
    for probe in [&container.liveness_probe, &container.readiness_probe, &container.startup_probe].into_iter().flatten()
    {
        probe.http_get.as_deref().map_or(Ok(()), check_http_get)?;
        let mode = probe.grpc.as_ref().and_then(|action| action.mode.as_ref());
        refuse("mode", mode.filter(|mode| **mode != GRPCProbeMode::Plaintext))?;
    }
    let hooks = container.lifecycle.iter().flat_map(|lifecycle| [&lifecycle.post_start, &lifecycle.pre_stop]).flatten();
    hooks.filter_map(|hook| hook.http_get.as_deref()).try_for_each(check_http_get)
}

fn check_http_get(action: &HTTPGetAction) -> Result<(), Unsupported> {
    refuse("protocol", action.protocol.as_ref().filter(|protocol| **protocol != HTTPProtocol::HTTP1))
}

fn check_volume(volume: &Volume) -> Result<(), Unsupported> {
    if let Some(source) = &volume.empty_dir {
        refuse("mode", source.mode.as_ref().filter(|mode| **mode != 0o777))?;
    }
    if let Some(source) = &volume.config_map {
        refuse("defaultUser", source.default_user.as_ref())?;
        check_keys(&source.items)?;
    }
    if let Some(source) = &volume.secret {
        refuse("defaultUser", source.default_user.as_ref())?;
        check_keys(&source.items)?;
    }
    if let Some(source) = &volume.downward_api {
        refuse("defaultUser", source.default_user.as_ref())?;
        source.items.iter().try_for_each(|item| refuse("user", item.user.as_ref()))?;
    }
    if let Some(source) = &volume.projected {
        refuse("defaultUser", source.default_user.as_ref())?;
        source.sources.iter().try_for_each(check_projection)?;
    }
    Ok(())
}

fn check_projection(projection: &VolumeProjection) -> Result<(), Unsupported> {
    projection.config_map.iter().try_for_each(|source| check_keys(&source.items))?;
    projection.secret.iter().try_for_each(|source| check_keys(&source.items))?;
    let mut files = projection.downward_api.iter().flat_map(|source| &source.items);
    files.try_for_each(|file| refuse("user", file.user.as_ref()))?;
    projection.service_account_token.iter().try_for_each(|source| refuse("user", source.user.as_ref()))?;
    projection.cluster_trust_bundle.iter().try_for_each(|source| refuse("user", source.user.as_ref()))?;
    projection.pod_certificate.iter().try_for_each(|source| refuse("user", source.user.as_ref()))
}

fn check_keys(items: &[KeyToPath]) -> Result<(), Unsupported> {
    items.iter().try_for_each(|item| refuse("user", item.user.as_ref()))
}

/// `value` is none if the field asks only for what the kubelet does anyway.
fn refuse(field: &'static str, value: Option<&impl Json>) -> Result<(), Unsupported> {
    value.map_or(Ok(()), |value| Err(Unsupported::Alpha { field, value: value.to_json().to_string().into() }))
}
