//! Servers that join, stop or lose the store, and leaders that lose their Lease.

use std::{net::IpAddr, time::Duration};

use api_client::{Client, Selection, Token, Trust, WatchEvent, resource::CONFIG_MAPS};
use apiserver::Fence;
use http::{Method, Request};
use launch::wait::until;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    MAPS, PODS, Server,
    connections::identity,
    named, pod,
    relay::{CLOSES, Relay},
};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

async fn fenced(server: &Server, fence: &Fence, method: Method, path: &str, body: Value) -> u16 {
    let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header("content-type", kind).extension(fence.clone());
    server.send(request.body(api_client::body(body.to_string())).unwrap()).await.status().as_u16()
}

fn term(holder: &str, second: u8) -> Value {
    let acquired = format!("2026-01-01T00:00:{second:02}.000000Z");
    json!({"metadata": {"name": "l"}, "spec": {"holderIdentity": holder, "acquireTime": acquired}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_writes_only_during_its_term() {
    let server = Server::start(|_| {}).await;
    let lease = format!("{LEASES}/l");
    let map = format!("{MAPS}/a");
    let fence = Fence::new(&server.create(LEASES, &term("a", 0)).await);
    assert_eq!(fenced(&server, &fence, Method::POST, MAPS, named("a")).await, 201);
    server.merge(&lease, &json!({"spec": {"renewTime": "2026-01-01T00:01:00.000000Z"}})).await;
    assert_eq!(fenced(&server, &fence, Method::POST, MAPS, named("a")).await, 409);
    assert_eq!(fenced(&server, &fence, Method::PATCH, &map, json!({"data": {"a": "1"}})).await, 200);
    server.create(PODS, &pod("p")).await;
    let [status, binding, eviction] =
        ["status", "binding", "eviction"].map(|subresource| format!("{PODS}/p/{subresource}"));

    // The same identity after a restart, another holder, a release, and no Lease.
    for next in [Some(term("a", 1)), Some(term("b", 0)), Some(term("", 0)), None] {
        let fence = Fence::new(&server.merge(&lease, &term("a", 0)).await.1);
        match &next {
            Some(next) => server.merge(&lease, next).await,
            None => server.ask(Method::DELETE, &lease, "", "").await,
        };
        let services = "/api/v1/namespaces/default/services";
        for (method, path, body) in [
            (Method::POST, MAPS, named("b")),
            // This one is large enough to move to another thread.
            (Method::POST, MAPS, json!({"metadata": {"name": "b"}, "data": {"a": "x".repeat(100_000)}})),
            (Method::POST, services, json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}})),
            (Method::PATCH, &map, json!({"data": {"a": "2"}})),
            (Method::DELETE, &map, json!({})),
            (Method::DELETE, MAPS, json!({})),
            (Method::PATCH, &status, json!({"status": {"message": "late"}})),
            (Method::POST, &binding, json!({"metadata": {"name": "p"}, "target": {"name": "n"}})),
            (
                Method::POST,
                &eviction,
                json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}}),
            ),
        ] {
            assert_eq!(fenced(&server, &fence, method, path, body).await, 403, "{path} after {next:?}");
        }
        fence.refused().await;
    }
    assert_eq!(server.get(&map).await.1["data"]["a"], "1");
}

#[tokio::test]
async fn a_write_that_began_during_the_term_does_not_commit_after_it() {
    let mut urls = Vec::new();
    let other = Server::start(|config| urls.clone_from(&config.store)).await;
    let relay = Relay::start(&urls[0], true);
    let frozen = Server::start(|config| config.store = vec![relay.url.clone()]).await;
    let fence = Fence::new(&other.create(LEASES, &term("a", 0)).await);
    other.create(MAPS, &named(CLOSES)).await;
    let path = format!("{MAPS}/{CLOSES}");
    let takeover = async {
        relay.is_open.subscribe().wait_for(|is_open| !is_open).await.unwrap();
        other.merge(&format!("{LEASES}/l"), &term("b", 1)).await;
        // Each request with this name closes the relay again.
        let mut is_open = relay.is_open.subscribe();
        while is_open.wait_for(|is_open| !is_open).await.is_ok() {
            relay.is_open.send_replace(true);
        }
    };
    tokio::select! {
        code = fenced(&frozen, &fence, Method::PATCH, &path, json!({"data": {"a": "1"}})) => assert_eq!(code, 403),
        () = takeover => unreachable!(),
    }
    assert!(other.get(&path).await.1["data"].is_null());
}

fn address(host: u8) -> IpAddr {
    [192, 0, 2, host].into()
}

/// Starts a server that advertises an address, on `store` or on a new one. Returns a remote client and the store's URL.
async fn serving(host: u8, store: Option<&str>) -> (Server, Client, String) {
    let certificate = identity("127.0.0.1");
    let mut url = String::new();
    let trust = Trust { authorities: Some(certificate.certificates.clone()), identity: None };
    let server = Server::start(|config| {
        url = store.unwrap_or(&config.store[0]).to_owned();
        config.store = vec![url.clone()];
        (config.listen, config.serving) = (Some(([127, 0, 0, 1], 0).into()), Some(certificate));
        (config.advertise, config.token_file) = (Some(address(host)), Some("admin,admin,1,system:masters".to_owned()));
    });
    let server = server.await;
    let remote = format!("https://{}", server.handle.address().unwrap());
    (server, Client::connect(&remote, &trust, Some(Token::Fixed("admin".into()))).unwrap(), url)
}

/// Whether the Endpoints and the EndpointSlice both list exactly these hosts.
async fn lists(server: &Server, hosts: &[u8]) -> bool {
    let endpoints = server.get("/api/v1/namespaces/default/endpoints/kubernetes").await.1;
    let slice = server.get("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes").await.1;
    let wanted = || hosts.iter().map(|host| address(*host).to_string());
    endpoints.items("/subsets/0/addresses").iter().map(|it| it.text("/ip")).eq(wanted())
        && slice.items("/endpoints").iter().map(|it| it.text("/addresses/0")).eq(wanted())
}

#[tokio::test]
async fn a_server_without_the_store_sends_its_clients_away_and_returns() {
    let (one, _, url) = serving(1, None).await;
    let relay = Relay::start(&url, true);
    let (two, client, _) = serving(2, Some(&relay.url)).await;
    until("both servers are listed", async || lists(&one, &[1, 2]).await).await;
    let mut watch = client.watch(&CONFIG_MAPS, &Selection::all().namespace("default"), "").await.unwrap();
    assert!(matches!(watch.next().await, Some(Ok(WatchEvent::Bookmark(_)))), "the initial events end");
    one.create(MAPS, &named("seen")).await;
    assert!(matches!(watch.next().await, Some(Ok(WatchEvent::Added(_)))));

    // A server that has last seen only itself is never cut off.
    crate::soon(async || two.handle.servers().last_seen() == [address(1), address(2)]).await;
    relay.is_cut.send_replace(true);
    let write = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"namespace": "default", "name": "a"}});
    let in_flight = client.create(&CONFIG_MAPS, &write).await.unwrap_err();
    assert!(in_flight.code() >= Some(500), "{in_flight}");
    let end = watch.next().await;
    assert!(end.is_none(), "{:?}", end.map(|event| event.err()));
    // This read needs no majority, but would be ever more out of date.
    let refused = client.ask(Method::GET, &format!("{MAPS}?resourceVersion=0"), None).await.unwrap_err();
    assert_eq!((refused.code(), refused.retry_after()), (Some(503), Some(Duration::from_secs(1))));
    assert_eq!(client.ask(Method::GET, "/readyz", None).await.unwrap_err().code(), Some(500));
    until("the second server is not listed", async || lists(&one, &[1]).await).await;

    relay.is_cut.send_replace(false);
    until("the second server is back", async || {
        lists(&one, &[1, 2]).await && client.ask(Method::GET, MAPS, None).await.is_ok()
    })
    .await;

    two.handle.drain().await;
    until("the second server is not listed", async || lists(&one, &[1]).await).await;
    assert!(!one.handle.servers().read().await.unwrap().contains(&address(2)));
    // The first server's own registration lapses while it is paused.
    until("one server is left", async || one.handle.servers().read().await.unwrap() == [address(1)]).await;
    client.ask(Method::GET, MAPS, None).await.expect("it serves until it stops");
}

#[tokio::test]
async fn a_server_that_misses_an_election_is_dropped_but_upstreams_stays() {
    let (one, _, url) = serving(1, None).await;
    let store = client::Client::connect([url]).unwrap();
    for (host, metadata) in [(2, json!({"annotations": {"rudder.io/raft-term": "1"}})), (3, json!({}))] {
        let value = json!({"kind": "Endpoints", "apiVersion": "v1", "metadata": metadata}).to_string();
        store.put(client::Put::new(format!("/registry/masterleases/{}", address(host)), value)).await.unwrap();
    }
    until("the third server is listed", async || lists(&one, &[1, 3]).await).await;
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_has_no_retry_after() {
    let mut urls = Vec::new();
    let _other = Server::start(|config| urls.clone_from(&config.store)).await;
    let relay = Relay::start(&urls[0], true);
    let server = Server::start(|config| config.store = vec![relay.url.clone()]).await;
    let request = Request::post(format!("{MAPS}?timeout=1s")).header("content-type", "application/json");
    let response = server.send(request.body(api_client::body(named(CLOSES).to_string())).unwrap()).await;
    assert_eq!((response.status().as_u16(), response.headers().get("retry-after")), (504, None));
}
