//! Alpha fields of Kubernetes 1.37 that ask something of the kubelet. They are newer than their structs, so they arrive
//! among the unknown fields.

use api_types::{
    Map, RawJson,
    core::{Container, HTTPGetAction, KeyToPath, Pod, Volume, VolumeProjection},
};

use super::Unsupported;

/// Refuses such a field in the container, and in the volumes that it mounts.
pub fn check(pod: &Pod, container: &Container) -> Result<(), Unsupported> {
    for mount in &container.volume_mounts {
        refuse(&mount.unknown_fields, "bindMountOptions", "[]")?;
        pod.spec.volumes.iter().filter(|volume| volume.name == mount.name).try_for_each(check_volume)?;
    }
    for probe in [&container.liveness_probe, &container.readiness_probe, &container.startup_probe].into_iter().flatten()
    {
        probe.http_get.as_deref().map_or(Ok(()), check_http_get)?;
        probe.grpc.iter().try_for_each(|action| refuse(&action.unknown_fields, "mode", r#""Plaintext""#))?;
    }
    let hooks = container.lifecycle.iter().flat_map(|lifecycle| [&lifecycle.post_start, &lifecycle.pre_stop]).flatten();
    hooks.filter_map(|hook| hook.http_get.as_deref()).try_for_each(check_http_get)
}

fn check_http_get(action: &HTTPGetAction) -> Result<(), Unsupported> {
    refuse(&action.unknown_fields, "protocol", r#""HTTP1""#)
}

fn check_volume(volume: &Volume) -> Result<(), Unsupported> {
    if let Some(source) = &volume.empty_dir {
        refuse(&source.unknown_fields, "mode", &0o777.to_string())?;
    }
    if let Some(source) = &volume.config_map {
        refuse_default_user(&source.unknown_fields)?;
        check_keys(&source.items)?;
    }
    if let Some(source) = &volume.secret {
        refuse_default_user(&source.unknown_fields)?;
        check_keys(&source.items)?;
    }
    if let Some(source) = &volume.downward_api {
        refuse_default_user(&source.unknown_fields)?;
        source.items.iter().try_for_each(|item| refuse_user(&item.unknown_fields))?;
    }
    if let Some(source) = &volume.projected {
        refuse_default_user(&source.unknown_fields)?;
        source.sources.iter().try_for_each(check_projection)?;
    }
    Ok(())
}

fn check_projection(projection: &VolumeProjection) -> Result<(), Unsupported> {
    projection.config_map.iter().try_for_each(|source| check_keys(&source.items))?;
    projection.secret.iter().try_for_each(|source| check_keys(&source.items))?;
    let mut files = projection.downward_api.iter().flat_map(|source| &source.items);
    files.try_for_each(|file| refuse_user(&file.unknown_fields))?;
    projection.service_account_token.iter().try_for_each(|source| refuse_user(&source.unknown_fields))?;
    projection.cluster_trust_bundle.iter().try_for_each(|source| refuse_user(&source.unknown_fields))?;
    projection.pod_certificate.iter().try_for_each(|source| refuse_user(&source.unknown_fields))
}

fn check_keys(items: &[KeyToPath]) -> Result<(), Unsupported> {
    items.iter().try_for_each(|item| refuse_user(&item.unknown_fields))
}

fn refuse_user(fields: &Map<RawJson>) -> Result<(), Unsupported> {
    refuse(fields, "user", "null")
}

fn refuse_default_user(fields: &Map<RawJson>) -> Result<(), Unsupported> {
    refuse(fields, "defaultUser", "null")
}

/// `harmless` is the JSON of the value that asks for what the kubelet does anyway.
fn refuse(fields: &Map<RawJson>, field: &'static str, harmless: &str) -> Result<(), Unsupported> {
    match fields.get(field).map(RawJson::as_str) {
        Some(value) if value != harmless && value != "null" => Err(Unsupported::Alpha { field, value: value.into() }),
        _ => Ok(()),
    }
}
