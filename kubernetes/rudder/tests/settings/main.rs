//! An API server with the flags that bring other programs in: proxies, a signer, webhooks, an issuer. What it answers, and
//! what it asks them, must be what kube-apiserver did: `recorded.json`.
//!
//! With `UPDATE=1` the kube-apiserver in the folder `PINTLE_TEST_STOCK` is asked, and recorded.

#[path = "../common/grpc.rs"]
mod grpc;
#[path = "../common/https.rs"]
mod https;
#[path = "../common/jwt.rs"]
mod jwt;
mod proxies;
mod questions;
mod server;
mod signer;
#[path = "../cluster/store.rs"]
mod store;
#[path = "../common/until.rs"]
mod until;
mod web;

use std::{env, fs, path::Path};

use serde_json::{Value, json};

use crate::{jwt::Key, server::Server};

fn main() {
    test_machine::run(|| {
        let stock = env::var_os("UPDATE").and(env::var_os("PINTLE_TEST_STOCK"));
        let program =
            stock.as_ref().map_or(env!("CARGO_BIN_EXE_rudder").into(), |it| Path::new(it).join("kube-apiserver"));
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("threads");
        let found = runtime.block_on(observe(&program));
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/settings/recorded.json");
        if stock.is_some() {
            return fs::write(file, format!("{found:#}\n")).expect("the checkout can be written");
        }
        let recorded: Value = serde_json::from_slice(&fs::read(file).expect("it is there")).expect("JSON");
        let all = recorded.as_object().expect("an object").iter().filter(|(name, recorded)| found[name] != **recorded);
        let faults: Vec<String> =
            all.map(|(name, recorded)| format!("{name}:\n{}\ninstead of\n{recorded}", found[name])).collect();
        assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    });
    println!("settings: ok");
}

async fn observe(program: &Path) -> Value {
    env::set_current_dir("/run").expect("it is there");
    let _store = store::start();
    let (issuer, signer) = (Key::new().into(), signer::start());
    let web = web::start(&issuer).await;
    let dialed = proxies::start().await;
    let server = Server::start(program, &web.authority, &[]).await;
    let mut found = json!({
        "its own port and service": questions::own(&server).await,
        "other origins": questions::origins(&server).await,
        "tokens of the signer": questions::signed(&server, &signer).await,
        "distributed claims": questions::distributed(&server, &issuer).await,
        "images": questions::images(&server).await,
        "reviews of images": *web.image_reviews.lock(),
        "a kubelet": questions::kubelet(&server).await,
        "webhooks": questions::webhooks(&server, &web.authority).await,
        "an aggregated server": questions::aggregated(&server, &web.authority).await,
        "truncated events": questions::truncated(&server).await,
        "through which proxy": *dialed.lock(),
    });
    drop(server);
    let strict = ["--audit-log-mode=blocking-strict", "--audit-log-path=/dev/full"];
    let server = Server::start(program, &web.authority, &strict).await;
    found["a full disk for the log"] = questions::unaudited(&server).await;
    found
}
