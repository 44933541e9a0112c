//! How a listener terminates TLS.

use super::{Fault, Gateway, listeners::Listener, references, types::ClientValidation};
use crate::{
    config::{ClientAuth, Tls, Transport},
    plan::{Input, Plan, acme},
};

impl ClientValidation {
    pub(crate) fn is_insecure(&self) -> bool {
        self.mode == "AllowInsecureFallback"
    }
}

/// The validation of clients on an HTTPS listener.
pub fn validation<'a>(gateway: &'a Gateway, listener: &Listener<'_>) -> Option<&'a ClientValidation> {
    let frontend = &gateway.spec.tls.frontend;
    let of_port = frontend.per_port.iter().find(|it| it.port == listener.spec.port);
    of_port.map_or(&frontend.default, |it| &it.tls).validation.as_ref().filter(|_| listener.spec.protocol == "HTTPS")
}

/// Returns nothing for a listener that does not terminate TLS, or cannot, which its outcome then says. `owner` is the
/// Gateway or a ListenerSet. `http_port` is the frontend with the Gateway's port 80.
pub fn terminate(
    input: &Input<'_>,
    (gateway, owner): (&Gateway, &Gateway),
    listener: &mut Listener<'_>,
    http_port: Option<u16>,
    plan: &mut Plan,
) -> Option<Tls> {
    let spec = listener.spec;
    let validation = validation(gateway, listener);
    if listener.transport != Some(Transport::Tls) || spec.is_passthrough() {
        return None;
    }
    let outcome = &mut listener.outcome;
    let id = format!("{} {} {}", owner.kind.name(), owner.key, spec.name);
    let mut tls = Tls { listener: Some(id.clone()), ..Tls::default() };
    for reference in &spec.tls.certificate_refs {
        match references::certificate(input, owner, reference, "InvalidCertificateRef", plan) {
            Ok(name) => tls.certificates.push(name),
            Err(fault) => outcome.unresolved = outcome.unresolved.take().or(Some(fault)),
        }
    }
    if let Some(validation) = validation {
        let bundles = &validation.ca_certificate_refs;
        let (authority, fault) = references::authority(input, gateway, bundles, "InvalidCACertificateKind", plan);
        outcome.unresolved = fault.or(outcome.unresolved.take());
        let Some(authority) = authority else {
            outcome.rejected = Some(Fault::new("NoValidCACertificate", "no caCertificateRef for its clients is valid"));
            return None;
        };
        tls.client_auth = Some(ClientAuth { authority, is_required: !validation.is_insecure(), revoked: None });
    }
    if spec.protocol == "HTTPS" && acme::is_offered(input, owner) {
        let subject = owner.subject();
        let namespace = gateway.key.namespace.clone();
        plan.acme.listeners.insert(id, acme::Listener { subject, namespace, http_port });
    } else if tls.certificates.is_empty() {
        outcome.unusable = Some(Fault::new("Invalid", "it has no valid certificate"));
        return None;
    }
    Some(tls)
}
