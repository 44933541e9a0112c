//! The record of owners, and the statuses of Ingresses against an API server in memory.

use api_client::{Body, BoxError, Service, body};
use bytes::Bytes;
use futures::{StreamExt as _, channel::mpsc};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;

use super::*;
use crate::plan::fixture::decode;

const INGRESSES: &str = "/apis/networking.k8s.io/v1/ingresses";
const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
const NODES: &str = "/api/v1/nodes";

/// It stores only the statuses of Ingresses, and echoes other writes.
#[derive(Default)]
struct Server {
    version: u64,
    /// By the path of their list, and name.
    objects: BTreeMap<(String, String), Value>,
    /// By path, the events and their receiver, which the first watch takes.
    watches: BTreeMap<String, (mpsc::UnboundedSender<Bytes>, Option<mpsc::UnboundedReceiver<Bytes>>)>,
    /// The name and the addresses of each status that was written.
    written: Vec<String>,
}

impl Server {
    fn put(&mut self, path: &str, mut object: Value) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        let existed = self.objects.insert((path.into(), name), object.clone()).is_some();
        if let Some((events, _)) = self.watches.get(path) {
            let event = json!({"type": if existed { "MODIFIED" } else { "ADDED" }, "object": object});
            events.unbounded_send(format!("{event}\n").into()).unwrap();
        }
        object
    }

    fn ingress(&self, name: &str) -> Value {
        self.objects[&(INGRESSES.to_owned(), name.to_owned())].clone()
    }

    fn respond(&mut self, request: &http::request::Parts, content: Bytes) -> Response<Body> {
        let path = request.uri.path();
        if let Some(ingress) = path.strip_suffix("/status") {
            let name = ingress.rsplit('/').next().unwrap();
            let mut ingress = self.ingress(name);
            ingress["status"] = serde_json::from_slice::<Value>(&content).unwrap()["status"].take();
            let entries = ingress["status"]["loadBalancer"]["ingress"].as_array().unwrap();
            let addresses: String = entries.iter().map(|entry| entry["ip"].as_str().unwrap()).collect();
            self.written.push(format!("{name}={addresses}"));
            return Response::new(body(self.put(INGRESSES, ingress).to_string()));
        }
        if request.method != Method::GET {
            return Response::new(body(content));
        }
        if path.contains("/clusterroles/") {
            let status = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404});
            return Response::builder().status(404).body(body(status.to_string())).unwrap();
        }
        if request.uri.query().is_some_and(|query| query.contains("watch=")) {
            let events = self.watches.get_mut(path).and_then(|(_, events)| events.take());
            let events = futures::stream::iter(events).flatten().chain(futures::stream::pending());
            return Response::new(StreamBody::new(events.map(|event| Ok(Frame::data(event)))).boxed_unsync());
        }
        if [INGRESSES, NODES].contains(&path) {
            let (sender, receiver) = mpsc::unbounded();
            self.watches.insert(path.into(), (sender, Some(receiver)));
        }
        let items = Vec::from_iter(self.objects.iter().filter(|((list, _), _)| list == path).map(|(_, it)| it));
        let list = json!({"metadata": {"resourceVersion": self.version.to_string()}, "items": items});
        Response::new(body(list.to_string()))
    }
}

fn client(server: &Arc<Mutex<Server>>) -> Client {
    let server = server.clone();
    Client::over(Service::new(tower::service_fn(move |request: Request<Body>| {
        let server = server.clone();
        async move {
            let (request, content) = request.into_parts();
            let content = content.collect().await?.to_bytes();
            Ok::<_, BoxError>(server.lock().respond(&request, content))
        }
    })))
}

fn ingress(name: &str, host: &str) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let rule = json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let metadata = json!({"namespace": "a", "name": name, "uid": name});
    json!({"metadata": metadata, "spec": {"ingressClassName": "ours", "rules": [rule]}})
}

fn node(address: &str) -> Value {
    let labels = json!({"node-role.kubernetes.io/control-plane": ""});
    let addresses = json!([{"type": "InternalIP", "address": address}]);
    json!({
        "metadata": {"name": "n", "uid": "n", "labels": labels, "annotations": {NODE_STATE: SERVING}},
        "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

/// Syncs until nothing is left to do, and returns the statuses that were written.
async fn settle(controller: &mut Controller, server: &Mutex<Server>) -> Vec<String> {
    // The paused clock advances only when no task has work.
    while tokio::time::timeout(Duration::from_secs(1), controller.changed()).await.is_ok() {
        controller.sync().await.unwrap();
    }
    std::mem::take(&mut server.lock().written)
}

#[tokio::test(start_paused = true)]
async fn a_status_follows_its_ingress_the_other_ingresses_of_its_host_and_the_nodes() {
    let server = Arc::new(Mutex::new(Server::default()));
    let put = |path, object| drop(server.lock().put(path, object));
    put(CLASSES, json!({"metadata": {"name": "ours"}, "spec": {"controller": plan::ingress::class::CONTROLLER}}));
    put(NODES, node("192.0.2.1"));
    (10..40).for_each(|number| put(INGRESSES, ingress(&number.to_string(), &format!("h{number}.test"))));
    let mut controller = Controller::new(client(&server), false).await;
    controller.sync().await.unwrap();
    assert_eq!(settle(&mut controller, &server).await.len(), 30);

    put(INGRESSES, ingress("50", "h50.test"));
    assert_eq!(settle(&mut controller, &server).await, ["50=192.0.2.1"]);
    assert!(controller.record.contains("h50.test a\n"));

    put(INGRESSES, ingress("20", "h20.test"));
    assert_eq!(settle(&mut controller, &server).await, ["20=192.0.2.1"], "only its status was lost");

    put(INGRESSES, ingress("00", "h30.test"));
    assert_eq!(settle(&mut controller, &server).await, ["00=192.0.2.1", "30="], "it takes the other's path");

    let mut leaving = server.lock().ingress("00");
    leaving["spec"]["ingressClassName"] = "other".into();
    put(INGRESSES, leaving);
    assert_eq!(settle(&mut controller, &server).await, ["00=", "30=192.0.2.1"]);

    put(NODES, node("192.0.2.2"));
    let written = settle(&mut controller, &server).await;
    assert_eq!(written.len(), 31);
    assert!(written.iter().all(|status| status.ends_with("=192.0.2.2")));
}

#[test]
fn the_record_names_a_cloud_only_while_the_server_is_set_up_for_one() {
    let data = json!({RECORD_KEY: "", CLOUD_KEY: "true"});
    let stored: Arc<ConfigMap> = decode(&json!({"data": data}));
    assert_eq!([false, true].map(|it| new_record(None, "", it)), [None, Some(data)]);
    assert_eq!([false, true].map(|it| new_record(Some(&*stored), "", it)), [Some(json!({RECORD_KEY: ""})), None]);
}
