//! The path prefix that the embedding program serves to nodes.

use api_client::{Body, BoxError, body};
use apiserver::{PeerCertificates, Service, User};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::sync::mpsc;
use tower::ServiceExt as _;

use crate::Server;

fn certificate(issuer: &Issuer<'_, KeyPair>, user: &str, group: &str) -> Option<PeerCertificates> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, user);
    params.distinguished_name.push(DnType::OrganizationName, group);
    Some(PeerCertificates([params.signed_by(&KeyPair::generate().unwrap(), issuer).unwrap().der().clone()].into()))
}

fn authority() -> (String, Issuer<'static, KeyPair>) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.self_signed(&key).unwrap().pem(), Issuer::new(params, key))
}

#[tokio::test]
async fn only_a_certificate_makes_a_node_and_its_waiting_request_ends_with_the_server() {
    let (pem, ours) = authority();
    let (_, foreign) = authority();
    let server = Server::start(|config| {
        config.client_ca = Some(pem.into_bytes());
        config.token_file = Some("secret,system:node:b,,system:nodes".into());
    })
    .await;
    let (arrived, mut arrivals) = mpsc::unbounded_channel();
    let service = tower::service_fn(move |request: Request<Body>| {
        let user = request.extensions().get::<User>().unwrap().name.clone();
        let waits = request.uri() == "/nodes/wait";
        let arrived = arrived.clone();
        async move {
            if waits {
                arrived.send(()).unwrap();
                std::future::pending::<()>().await;
            }
            Ok::<_, BoxError>(Response::new(body(user)))
        }
    });
    server.handle.serve_prefix_to_nodes("/nodes/", Service::new(service));
    let ask = async |path: &str, peer: Option<PeerCertificates>, headers: &[(&str, &str)]| {
        let request = headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        let mut request = request.body(body("")).unwrap();
        if let Some(peer) = peer {
            request.extensions_mut().insert(peer);
        }
        let response = server.service.clone().oneshot(request).await.unwrap();
        (response.status().as_u16(), response.collect().await.unwrap().to_bytes())
    };

    let node = certificate(&ours, "system:node:a", "system:nodes");
    let as_other = [("impersonate-user", "system:node:b"), ("impersonate-group", "system:nodes")];
    let token = [("authorization", "Bearer secret")];
    for headers in [&[][..], &as_other[..], &token[..]] {
        assert_eq!(ask("/nodes/who", node.clone(), headers).await, (200, "system:node:a".into()));
        for (peer, code) in [
            (None, 401),
            (certificate(&foreign, "system:node:a", "system:nodes"), 401),
            (certificate(&ours, "admin", "system:masters"), 403),
            (certificate(&ours, "system:node:a", "system:masters"), 403),
            (certificate(&ours, "system:serviceaccount:default:a", "system:nodes"), 403),
        ] {
            assert_eq!(ask("/nodes/who", peer, headers).await.0, code, "{headers:?}");
        }
    }

    let drain = async {
        arrivals.recv().await;
        server.handle.drain().await;
    };
    let ((code, _), ()) = tokio::join!(ask("/nodes/wait", node, &[]), drain);
    assert_eq!(code, 503);
}
