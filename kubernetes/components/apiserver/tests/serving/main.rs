//! Tests that the golden scripts cannot express: long lists, overload, several servers and configuration.

mod access;
mod admission;
mod aggregation;
mod allocation;
mod backend;
mod certificates;
#[path = "../common/mod.rs"]
mod common;
mod connections;
mod conversion;
mod corrupt;
mod definitions;
mod events;
mod failover;
mod for_nodes;
mod guards;
mod index;
mod lists;
mod migrations;
mod operations;
mod owners;
mod patches;
mod plugins;
mod pressure;
mod proxies;
mod reads;
mod relay;
mod restarts;
mod rights;
mod scheduling;
#[path = "../common/server.rs"]
mod server;
mod several;
mod unreadable;
mod watches;
mod workloads;
mod writes;

use api_client::Body;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use launch::wait::soon;
use serde_json::{Value, json};
use server::Server;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

impl Server {
    async fn get(&self, path: &str) -> (u16, Value) {
        self.ask(Method::GET, path, "", "").await
    }

    async fn post(&self, path: &str, object: &Value) -> (u16, Value) {
        self.ask(Method::POST, path, "application/json", &object.to_string()).await
    }

    async fn create(&self, path: &str, object: &Value) -> Value {
        let (code, response) = self.post(path, object).await;
        assert_eq!(code, 201, "{response}");
        response
    }

    async fn merge(&self, path: &str, patch: &Value) -> (u16, Value) {
        self.ask(Method::PATCH, path, "application/merge-patch+json", &patch.to_string()).await
    }

    async fn open(&self, path: &str, header: (&str, &str)) -> Response<Body> {
        self.send(Request::get(path).header(header.0, header.1).body(api_client::body("")).unwrap()).await
    }

    async fn bytes(&self, path: &str, header: (&str, &str)) -> Bytes {
        self.open(path, header).await.into_body().collect().await.unwrap().to_bytes()
    }
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

/// The first event of a watch.
async fn first_event(mut watch: Response<Body>) -> Value {
    let chunk = watch.frame().await.unwrap().unwrap().into_data().unwrap();
    serde_json::Deserializer::from_slice(&chunk).into_iter().next().unwrap().unwrap()
}
