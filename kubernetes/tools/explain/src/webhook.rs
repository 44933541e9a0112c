//! Admission webhooks that do not answer.

use api_types::core::Service;
use schema::{Object, ObjectExt as _};

use crate::{
    Finding, ObjectRef,
    explanation::{Diagnosis, through},
    reader::{Lookup, Reader},
    text,
    traffic::service,
};

pub const DOWN: &str = "WebhookDown";

/// `configuration` is a ValidatingWebhookConfiguration or a MutatingWebhookConfiguration.
pub async fn diagnose(reader: &mut Reader<'_>, this: &ObjectRef, configuration: &Object) -> Diagnosis {
    let webhooks = configuration.items("/webhooks");
    let mut findings = Vec::new();
    for webhook in webhooks {
        let name = webhook.text("/name");
        reader.not_tried("calls of webhooks (`kubectl apply --dry-run=server` makes them)");
        let causes = backend(reader, webhook).await;
        if causes.is_empty() {
            continue;
        }
        let effect = match webhook.text("/failurePolicy") {
            "Ignore" => "the requests that it should see pass without it",
            _ => "the API server refuses the requests that it should see",
        };
        let cause = format!("The admission webhook {name} does not answer, so {effect}.");
        let next = format!("Repair its server. If it was uninstalled, run {}.", this.kubectl("delete"));
        let details: Vec<String> = causes.iter().map(|it| it.cause.clone()).collect();
        findings.extend(causes);
        findings.push(Finding::new(DOWN, cause, next).with(details));
    }
    Diagnosis { state: format!("it has {}", text::count(webhooks.len(), "webhook")), findings }
}

/// The problems of the Service that a webhook calls.
async fn backend(reader: &mut Reader<'_>, webhook: &Object) -> Vec<Finding> {
    let wanted = &webhook["clientConfig"]["service"];
    let namespace = wanted.text("/namespace");
    let name = wanted.text("/name");
    let number = wanted.int("/port");
    if name.is_empty() {
        return Vec::new();
    }
    reader.checked("the Services of webhooks");
    let this = ObjectRef::named::<Service>(namespace, name);
    let number = number.unwrap_or(443);
    let service = match reader.get::<Service>(namespace, name).await {
        Lookup::Found(service) if service.spec.external_name.is_empty() => service,
        Lookup::Missing => {
            let cause = format!("The webhook's {this} does not exist.");
            let next = "Install the webhook's server again, or delete its configuration.";
            return vec![Finding::new("MissingService", cause, next).at(this)];
        }
        _ => return Vec::new(),
    };
    let Some(port) = service.spec.ports.iter().find(|port| i64::from(port.port) == number) else {
        let cause = format!("The webhook's {this} has no port {number}.");
        let finding = Finding::new("NoSuchPort", cause, "Correct the port in the webhook's clientConfig.");
        return vec![finding.with([service::describe_ports(&service)]).at(this)];
    };
    let found = match service::endpoints(reader, &service, Some(port)).await {
        Some(ready) if ready.is_empty() => service::without_endpoints(reader, &service, Some(port)).await,
        _ => Vec::new(),
    };
    through(&this, found)
}
