//! projected volumes, which combine ConfigMaps, Secrets, the downward API, service account tokens and certificates.

use api_types::core::{Pod, ProjectedVolumeSource};

use super::{
    Error, Mounted, Request,
    atomic_writer::{File, Payload},
    config_map, downward_api,
    files::{self, Content, KeySelection, Medium},
    plugin::VolumePlugin,
    secret,
};

impl VolumePlugin for ProjectedVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        files::write(request, "projected", Medium::Memory, &payload(request.pod, self, request.content)?)
    }
}

pub fn payload(pod: &Pod, volume: &ProjectedVolumeSource, content: &Content) -> Result<Payload, Error> {
    let mut payload = Payload::new();
    let default_mode = volume.default_mode;
    let select = |name, items, optional| KeySelection { name, items, optional: optional == Some(true), default_mode };
    let mut budget = files::budget();
    // Empty files count too, or a ConfigMap with many keys could be repeated without end.
    let size = |part: &Payload| -> usize { part.values().map(|file| file.data.len().max(1024)).sum() };
    let mut counted = |part: Payload| budget.spend(size(&part)).map(|()| part);
    let credential = |path: &str, text: &str| {
        let mode = if content.user.is_some() || content.has_group { Some(0o600) } else { default_mode };
        (path.to_owned(), File { owner: content.user, ..files::file(text.as_bytes(), mode) })
    };
    for (index, source) in volume.sources.iter().enumerate() {
        if let Some(source) = &source.config_map {
            payload
                .extend(counted(config_map::payload(&select(&source.name, &source.items, source.optional), content)?)?);
        }
        if let Some(source) = &source.secret {
            payload.extend(counted(secret::payload(&select(&source.name, &source.items, source.optional), content)?)?);
        }
        if let Some(source) = &source.downward_api {
            payload.extend(counted(downward_api::payload(pod, &source.items, default_mode, content)?)?);
        }
        if let Some(source) = &source.service_account_token {
            let token = content.tokens.get(&index).map_or("", String::as_str);
            payload.extend([credential(&source.path, token)]);
        }
        if let Some(source) = &source.cluster_trust_bundle {
            let anchors = content.certificates.trust_anchors(source)?;
            payload.extend(counted([credential(&source.path, &anchors)].into())?);
        }
        if let Some(source) = &source.pod_certificate {
            let files = content.certificates.credential_files(index, source)?;
            payload.extend(counted(files.iter().map(|(path, text)| credential(path, text)).collect())?);
        }
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use std::{collections::HashMap, sync::Arc};

    use api_types::{
        Json,
        core::{ConfigMap, Volume},
    };
    use serde_json::json;

    use super::*;
    use crate::spec::{
        downward_api::Context,
        references::{References, Sources},
    };

    #[test]
    fn a_value_that_is_repeated_counts_each_time() {
        let value = "x".repeat(1 << 20);
        let mut sources = Sources::default();
        sources
            .config_maps
            .insert("c".into(), Some(Arc::new(ConfigMap::from_json(&json!({"data": {"k": value}})).unwrap())));
        let tokens = HashMap::new();
        let context = Context::default();
        let content = Content {
            sources: &sources,
            tokens: &tokens,
            certificates: &Default::default(),
            context: &context,
            user: None,
            has_group: false,
        };
        let pod = Pod::from_json(&json!({"metadata": {"annotations": {"k": value}}})).unwrap();
        for (count, fits) in [(32, true), (33, false)] {
            let item = |index: usize| json!({"key": "k", "path": index.to_string(), "fieldRef": {"fieldPath": "metadata.annotations['k']"}});
            let items: Vec<_> = (0..count).map(item).collect();
            let each = items.iter().map(|item| json!({"configMap": {"name": "c", "items": [item]}})).collect();
            let ways = [
                json!([{"configMap": {"name": "c", "items": items}}]),
                json!([{"downwardAPI": {"items": items}}]),
                each,
            ];
            for way in ways {
                let volume = ProjectedVolumeSource::from_json(&json!({"sources": way})).unwrap();
                let result =
                    payload(&pod, &volume, &content).map(|files| files.len()).map_err(|error| error.to_string());
                let refusal = "the volume's files would take more than 33554432 bytes";
                assert_eq!(result, if fits { Ok(count) } else { Err(refusal.to_owned()) });
            }
        }
    }

    #[test]
    fn empty_files_count_too() {
        let data: HashMap<String, &str> = (0..1024).map(|key| (key.to_string(), "")).collect();
        let mut sources = Sources::default();
        sources.config_maps.insert("c".into(), Some(Arc::new(ConfigMap::from_json(&json!({"data": data})).unwrap())));
        let tokens = HashMap::new();
        let context = Context::default();
        let content = Content {
            sources: &sources,
            tokens: &tokens,
            certificates: &Default::default(),
            context: &context,
            user: None,
            has_group: false,
        };
        for (count, fits) in [(32, true), (33, false)] {
            let each = vec![json!({"configMap": {"name": "c"}}); count];
            let volume = ProjectedVolumeSource::from_json(&json!({"sources": each})).unwrap();
            assert_eq!(payload(&Pod::default(), &volume, &content).is_ok(), fits);
        }
    }

    #[test]
    fn the_default_service_account_volume_has_three_files() {
        let mut sources = Sources::default();
        let authority = ConfigMap::from_json(&json!({"data": {"ca.crt": "PEM", "more": "x"}})).unwrap();
        sources.config_maps.insert("kube-root-ca.crt".into(), Some(Arc::new(authority)));
        let tokens = HashMap::from([(0, "jwt".to_owned())]);
        let context = Context::default();
        let content = Content {
            sources: &sources,
            tokens: &tokens,
            certificates: &Default::default(),
            context: &context,
            user: None,
            has_group: false,
        };
        let pod = Pod::from_json(&json!({"metadata": {"namespace": "n"}})).unwrap();
        let volume = json!({"name": "t", "projected": {"defaultMode": 420, "sources": [
            {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}},
        ]}});
        let volume = Volume::from_json(&volume).unwrap();
        let references = References::of_volume(&volume);
        assert_eq!((references.config_maps, references.secrets), (vec!["kube-root-ca.crt"], vec![]));
        let mut source = volume.projected.unwrap();
        let files = payload(&pod, &source, &content).unwrap();
        let texts: Vec<_> = files.iter().map(|(path, file)| (path.as_str(), file.data.as_slice(), file.mode)).collect();
        let wanted: [(&str, &[u8], u32); 3] =
            [("ca.crt", b"PEM", 0o644), ("namespace", b"n", 0o644), ("token", b"jwt", 0o644)];
        assert_eq!(texts, wanted);

        source.sources[1].config_map.as_mut().unwrap().items[0].key = "no".into();
        let error = payload(&pod, &source, &content).unwrap_err();
        assert_eq!(error.to_string(), "configmap references non-existent config key: no");
    }
}
