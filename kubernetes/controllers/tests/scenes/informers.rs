use std::{collections::BTreeSet, sync::Arc};

use api_client::resource::{CONFIG_MAPS, PODS, SECRETS};
use parking_lot::Mutex;

use crate::{
    served::Served,
    stage::{Stage, play_once},
};

/// The paths and field selectors of the watches that the controllers start, with repetitions.
async fn watches(stage: &mut Stage) -> Vec<String> {
    let served = Served { resources: vec![PODS, SECRETS, CONFIG_MAPS], failing: Vec::new() };
    let watches = Arc::new(Mutex::new(Vec::new()));
    let recorded = watches.clone();
    stage.api.intercept(move |method, uri, _| {
        if let Some((path, query)) = uri.split_once('?').filter(|(_, query)| query.contains("watch=true")) {
            let fields = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "fieldSelector");
            recorded.lock().push(format!("{path} {}", fields.unwrap_or_default().1).trim_end().to_owned());
        }
        served.respond(method, uri)
    });
    stage.wait(5).await;
    watches.lock().clone()
}

#[test]
fn users_of_metadata_share_one_watch_for_each_resource() {
    let controllers =
        &["namespace-controller", "garbage-collector-controller", "resourcequota-controller", "endpoints-controller"];
    play_once(controllers, async |stage| {
        let watches = watches(stage).await;
        for resource in [PODS, SECRETS, CONFIG_MAPS] {
            assert_eq!(watches.iter().filter(|watch| **watch == resource.path("", "")).count(), 1, "{watches:?}");
        }
    });
}

#[test]
fn secrets_and_config_maps_are_watched_by_selection() {
    let controllers = &[
        "serviceaccount-token-controller",
        "legacy-serviceaccount-token-cleaner-controller",
        "token-cleaner-controller",
        "bootstrap-signer-controller",
        "root-ca-certificate-publisher-controller",
    ];
    play_once(controllers, async |stage| {
        let watches = watches(stage).await;
        let of_data = watches.iter().filter(|watch| watch.contains("/secrets") || watch.contains("/configmaps"));
        let expected = [
            "/api/v1/configmaps metadata.name=kube-root-ca.crt",
            "/api/v1/namespaces/kube-public/configmaps metadata.name=cluster-info",
            "/api/v1/namespaces/kube-system/secrets type=bootstrap.kubernetes.io/token",
            "/api/v1/secrets type=kubernetes.io/service-account-token",
        ];
        assert_eq!(of_data.map(String::as_str).collect::<BTreeSet<_>>(), expected.into());
    });
}
