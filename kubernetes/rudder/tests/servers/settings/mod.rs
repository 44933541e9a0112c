//! The API server with the flags that involve other programs: proxies, a signer, webhooks, an issuer. Its responses and
//! its requests to those programs must equal kube-apiserver's, which are in `recorded.json`.
//!
//! With `UPDATE=1` the test records the kube-apiserver in the directory `PINTLE_TEST_STOCK`.

mod backend;
mod observations;
mod proxies;
mod server;
mod signer;

use std::{env, fs, path::Path};

use serde_json::{Value, json};
use testkit::{etcd, peers::jwt::Key};

use self::server::Server;

pub async fn the_api_server_treats_its_peers_as_upstream_does() {
    let upstream = env::var_os("UPDATE").and(env::var_os("PINTLE_TEST_STOCK"));
    let program = upstream.as_ref().map_or(crate::PROGRAM.into(), |it| Path::new(it).join("kube-apiserver"));
    let found = observe(&program).await;
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/servers/settings/recorded.json");
    if upstream.is_some() {
        return fs::write(file, format!("{found:#}\n")).expect("the checkout can be written");
    }
    let recorded: Value = serde_json::from_slice(&fs::read(file).expect("the path exists")).expect("JSON");
    let all = recorded.as_object().expect("an object").iter().filter(|(name, recorded)| found[name] != **recorded);
    let failures: Vec<String> =
        all.map(|(name, recorded)| format!("{name}:\n{}\ninstead of\n{recorded}", found[name])).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

async fn observe(program: &Path) -> Value {
    env::set_current_dir("/run").expect("the path exists");
    let _store = etcd::start();
    let issuer = Key::generate().into();
    let signer = signer::start();
    let backend = backend::start(&issuer).await;
    let dialed = proxies::start().await;
    let server = Server::start(program, &backend.authority, &[]).await;
    let mut found = json!({
        "its own port and service": observations::port_and_service(&server).await,
        "other origins": observations::cors(&server).await,
        "tokens of the signer": observations::external_signer(&server, &signer).await,
        "distributed claims": observations::distributed_claims(&server, &issuer).await,
        "images": observations::images(&server).await,
        "reviews of images": *backend.image_reviews.lock(),
        "a kubelet": observations::kubelet(&server).await,
        "webhooks": observations::webhooks(&server, &backend.authority).await,
        "an aggregated server": observations::aggregated(&server, &backend.authority).await,
        "truncated events": observations::truncated(&server).await,
        "through which proxy": *dialed.lock(),
    });
    drop(server);
    let strict = ["--audit-log-mode=blocking-strict", "--audit-log-path=/dev/full"];
    let server = Server::start(program, &backend.authority, &strict).await;
    found["a full disk for the log"] = observations::unaudited(&server).await;
    found
}
