//! The DefaultIngressClass plugin: an Ingress without a class gets the default IngressClass.

use schema::ObjectExt;

use super::cluster::{Cluster, default_class};
use crate::api::Attributes;

pub async fn mutate(cluster: &Cluster, attributes: &mut Attributes) {
    if !attributes.is("networking.k8s.io", "ingresses") || !attributes.is_create() {
        return;
    }
    let ingress = &mut attributes.object;
    let has_class =
        ingress["spec"]["ingressClassName"].is_string() || ingress.annotation("kubernetes.io/ingress.class").is_some();
    if has_class {
        return;
    }
    cluster.ingress_classes.synced().await;
    if let Some(class) = default_class(&cluster.ingress_classes, &["ingressclass.kubernetes.io/is-default-class"]) {
        ingress["spec"]["ingressClassName"] = class.name().into();
    }
}
