//! ExternalName Services.

use std::net::IpAddr;

use api_types::core::Service;

use crate::{Finding, ObjectRef, explanation::Diagnosis, reader::Reader};

pub fn diagnose(reader: &mut Reader<'_>, service: &Service) -> Diagnosis {
    reader.not_tried("whether that name resolves, and a program listens there");
    let name = service.spec.external_name.as_str();
    // A proxy connects to such an address without DNS.
    reader.hint(&ObjectRef::of(service), address_as_name(name));
    Diagnosis { state: format!("it is an alias of {name}"), findings: Vec::new() }
}

fn address_as_name(name: &str) -> Option<Finding> {
    let address: IpAddr = name.trim_end_matches('.').parse().ok()?;
    let cause = format!("Its externalName {address} is an IP address, so the Service's name does not resolve.");
    let next = "Use a DNS name, or a Service without a selector and an EndpointSlice with this address.";
    Some(Finding::new("ExternalNameAddress", cause, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_not_a_name() {
        for (name, expected) in [("192.0.2.1", true), ("192.0.2.1.", true), ("192.0.2.1.test", false), ("db", false)] {
            assert_eq!(address_as_name(name).is_some(), expected, "{name}");
        }
    }
}
