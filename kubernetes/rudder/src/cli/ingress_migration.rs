//! `rudder why --ingress-migration`: whether the Ingresses of any cluster would work in a new cluster of Rudder.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
};

use api_client::{Client, Key, Selection};
use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressClass},
};
use serde::Serialize;

/// The warnings of each Ingress.
#[derive(Serialize)]
pub struct Migration(BTreeMap<String, Vec<String>>);

impl Migration {
    pub async fn check(client: &Client) -> anyhow::Result<Self> {
        // This assumes that Rudder serves each class.
        let mut warnings = ingress::check_migration(client).await?;
        let classes = client.api::<IngressClass>().list(&Selection::all()).await?;
        for ingress in client.api::<Ingress>().list(&Selection::all()).await? {
            let unserved = unserved_class(&ingress, &classes).map(|class| {
                format!("Rudder does not serve the class {class}: change it to rudder, or install its controller")
            });
            warnings.entry(Key::from_object(&ingress)).or_default().extend(unserved);
        }
        Ok(Self(warnings.into_iter().map(|(key, all)| (key.to_string(), all)).collect()))
    }

    pub fn problems(&self) -> usize {
        self.0.values().flatten().count()
    }
}

/// The class `nginx` is given to Rudder during a migration, and ingress-nginx's other classes have their own warning.
fn unserved_class<'a>(ingress: &'a Ingress, classes: &[IngressClass]) -> Option<&'a str> {
    let name = ingress.annotation("kubernetes.io/ingress.class").or(ingress.spec.ingress_class_name.as_deref())?;
    let controller = classes.iter().find(|class| class.name() == name).map(|class| class.spec.controller.as_str());
    let is_served =
        matches!(name, "rudder" | "nginx") || matches!(controller, Some("rudder.io/ingress" | "k8s.io/ingress-nginx"));
    (!is_served).then_some(name)
}

impl Display for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, warnings) in &self.0 {
            let verdict = if warnings.is_empty() { "would work unchanged." } else { "needs attention:" };
            writeln!(f, "Ingress {} {verdict}", explain::printable(name))?;
            warnings.iter().try_for_each(|warning| writeln!(f, "  {}", explain::printable(warning)))?;
        }
        writeln!(
            f,
            "Not checked: the controller's settings other than restrictions, NetworkPolicies, and where external names lead."
        )
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_class_of_another_controller_is_not_served() {
        let classes = [("traefik", "traefik.io/ingress-controller"), ("public", "rudder.io/ingress")];
        let classes = classes.map(|(name, controller)| {
            IngressClass::from_json(&json!({"metadata": {"name": name}, "spec": {"controller": controller}})).unwrap()
        });
        for (object, expected) in [
            (json!({"spec": {"ingressClassName": "traefik"}}), Some("traefik")),
            (json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": "gce"}}}), Some("gce")),
            (json!({"spec": {"ingressClassName": "public"}}), None),
            (json!({"spec": {"ingressClassName": "nginx"}}), None),
            (json!({}), None),
        ] {
            assert_eq!(unserved_class(&Ingress::from_json(&object).unwrap(), &classes), expected, "{object}");
        }
    }
}
