//! Creates the objects of the scenario's YAML files.

use std::borrow::Cow;

use api_client::{Client, Resource, resource};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{image, until};

const WIDGETS: Resource = Resource {
    group: Cow::Borrowed("example.test"),
    version: Cow::Borrowed("v1"),
    plural: Cow::Borrowed("widgets"),
    kind: Cow::Borrowed("Widget"),
    namespaced: true,
};

const HTTP_ROUTES: Resource = Resource {
    group: Cow::Borrowed("gateway.networking.k8s.io"),
    version: Cow::Borrowed("v1"),
    plural: Cow::Borrowed("httproutes"),
    kind: Cow::Borrowed("HTTPRoute"),
    namespaced: true,
};

const RESOURCES: &[Resource] = &[
    resource::CONFIG_MAPS,
    resource::CRON_JOBS,
    resource::CUSTOM_RESOURCE_DEFINITIONS,
    resource::DAEMON_SETS,
    resource::DEPLOYMENTS,
    resource::INGRESSES,
    resource::JOBS,
    resource::NAMESPACES,
    resource::NODES,
    resource::PERSISTENT_VOLUME_CLAIMS,
    resource::PERSISTENT_VOLUMES,
    resource::PODS,
    resource::POD_DISRUPTION_BUDGETS,
    resource::RESOURCE_QUOTAS,
    resource::ROLES,
    resource::ROLE_BINDINGS,
    resource::SECRETS,
    resource::SERVICES,
    resource::SERVICE_ACCOUNTS,
    resource::STATEFUL_SETS,
    HTTP_ROUTES,
    WIDGETS,
];

pub async fn create(client: &Client, yaml: &str) {
    let objects: Vec<Object> = serde_saphyr::from_str(yaml).unwrap();
    for mut object in objects {
        let resource = RESOURCES.iter().find(|resource| resource.kind == object.text("/kind")).unwrap();
        complete(&mut object, resource);
        let created = client.create(resource, &object).await.unwrap_or_else(|error| panic!("{object}: {error}"));
        let namespace = created.namespace();
        let name = created.name();
        // Later objects depend on what the controllers do with these.
        until(&format!("{name} is in effect"), async || match &*resource.kind {
            "Namespace" => client.get(&resource::SERVICE_ACCOUNTS, name, "default").await.is_ok(),
            "ResourceQuota" => client.get(resource, namespace, name).await.unwrap().map("/status/used").is_some(),
            "CustomResourceDefinition" => {
                let defined = RESOURCES.iter().find(|it| it.kind == created.text("/spec/names/kind")).unwrap();
                client.list(defined, &Default::default()).await.is_ok()
            }
            _ => true,
        })
        .await;
    }
}

fn complete(object: &mut Object, resource: &Resource) {
    let labels = json!({"app": object.name()});
    object["apiVersion"] = resource.api_version().as_ref().into();
    if resource.namespaced && object.namespace().is_empty() {
        object["metadata"]["namespace"] = "default".into();
    }
    if resource.group == "apps" {
        object["spec"]["selector"]["matchLabels"] = labels.clone();
    }
    let pod = match &*resource.kind {
        "Pod" => object,
        "CronJob" => &mut object["spec"]["jobTemplate"]["spec"]["template"],
        "DaemonSet" | "Deployment" | "Job" | "StatefulSet" => &mut object["spec"]["template"],
        _ => return,
    };
    pod["metadata"]["labels"] = labels;
    pod["spec"]["terminationGracePeriodSeconds"] = 1.into();
    let container = pod["spec"]["containers"][0].as_object_mut().unwrap();
    container.insert("name".into(), "main".into());
    container.entry("image").or_insert(image::NAME.into());
}
