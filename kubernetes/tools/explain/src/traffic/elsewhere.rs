//! Selectors and short DNS names do not cross namespaces, so what is missing may be in another one.

use api_client::{Client, Selection};
use api_types::{
    ApiObject,
    core::{Pod, Service},
};

use crate::{Explanation, Finding, ObjectRef, reader::Reader, text};

/// Names the namespaces with pods that the selector would match. It is only a hint, so a failed read is not reported.
pub async fn pods(client: &Client, selector: &str) -> Option<String> {
    let selection = Selection::all().labels(selector);
    describe_pods(&client.api::<Pod>().list(&selection).await.ok()?)
}

fn describe_pods(pods: &[Pod]) -> Option<String> {
    let mut namespaces: Vec<&str> = pods.iter().filter(|pod| !pod.is_terminal()).map(|pod| pod.namespace()).collect();
    namespaces.sort_unstable();
    namespaces.dedup();
    (!namespaces.is_empty()).then(|| {
        format!("Such pods run in {}, but a Service selects only in its own namespace.", text::list(namespaces))
    })
}

/// Explains a connection to a Service that does not exist, if another namespace has one of this name.
pub async fn service(client: &Client, from: &ObjectRef, missing: &ObjectRef) -> Option<Explanation> {
    let fields = format!("metadata.name={}", missing.name);
    let selection = Selection::all().fields(fields.as_str());
    let namesakes = client.api::<Service>().list(&selection).await.ok()?;
    let finding = describe_namesakes(missing, &namesakes)?.at(missing.clone()).at(from.clone());
    Some(Explanation::new(
        missing.clone(),
        format!("{from} does not reach {missing}."),
        vec![finding],
        &Reader::new(client),
    ))
}

fn describe_namesakes(missing: &ObjectRef, namesakes: &[Service]) -> Option<Finding> {
    let name = &missing.name;
    let first = namesakes.first()?.namespace();
    let others = text::list(namesakes.iter().map(|it| it.namespace()));
    let cause = format!("The namespace {} has no Service {name}, but there is one in {others}.", missing.namespace);
    let next = format!("Connect to it with its namespace in the name, as in {name}.{first}.");
    Some(Finding::new("MissingService", cause, next))
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn each_namespace_with_running_pods_is_named_once() {
        let pods = [("b", "Running"), ("a", "Running"), ("b", "Pending"), ("c", "Failed")].map(|(namespace, phase)| {
            Pod::from_json(&json!({"metadata": {"namespace": namespace}, "status": {"phase": phase}})).unwrap()
        });
        assert!(describe_pods(&pods).unwrap().contains("run in a, b, but"));
        assert_eq!(describe_pods(&pods[3..]), None);
    }

    #[test]
    fn a_namesake_is_offered_under_its_longer_name() {
        let missing = ObjectRef::new("Service", "shop", "db");
        let namesake = Service::from_json(&json!({"metadata": {"namespace": "data", "name": "db"}})).unwrap();
        assert!(describe_namesakes(&missing, &[namesake]).unwrap().next_step.ends_with("db.data."));
        assert!(describe_namesakes(&missing, &[]).is_none());
    }
}
