//! The built-in GatewayClass.

use api_client::{Client, Error, Resource};
use serde_json::json;

use crate::plan::gateway::CONTROLLER;

pub const NAME: &str = "rudder";
/// The release of Gateway API whose conformance suite is run.
pub const RELEASE: &str = "v1.6";

/// In the order that the API asks for. The conformance suite runs the tests of these.
/// Release 1.6.3 renamed `GatewayInfrastructurePropagation` to `GatewayInfrastructure`, so both are listed.
pub const FEATURES: &str = "
    BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway GatewayAddressEmpty
    GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructure GatewayInfrastructurePropagation
    GatewayPort8080 GatewayStaticAddresses HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode
    HTTPRoute308RedirectStatusCode HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching
    HTTPRouteHostRewrite HTTPRouteMethodMatching HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect
    HTTPRoutePathRewrite HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror
    HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout
    HTTPRouteResponseHeaderModification HTTPRouteRetry HTTPRouteRetryBackendTimeout HTTPRouteRetryConnectionError
    HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute TLSRoute TLSRouteModeMixed TLSRouteModeTerminate";

/// An existing class is the administrator's to change.
pub async fn create(client: &Client, resource: &Resource) -> Result<(), Error> {
    let class = json!({
        "apiVersion": resource.api_version(),
        "kind": resource.kind,
        "metadata": {"name": NAME},
        "spec": {"controllerName": CONTROLLER},
    });
    match client.create(resource, &class).await {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}
