//! Two API servers that share a store.

use http::Method;
use serde_json::json;

use crate::{MAPS, Server, first_event, named};

async fn two() -> (Server, Server) {
    let mut urls = Vec::new();
    let one = Server::start(|config| urls.clone_from(&config.store)).await;
    (one, Server::start(|config| config.store = urls).await)
}

#[tokio::test]
async fn a_cached_write_never_hides_another_servers_write() {
    let (one, other) = two().await;
    let path = format!("{MAPS}/a");
    let data = |key: &str, value: &str| json!({"data": {key: value}});
    one.create(MAPS, &named("a")).await;
    one.merge(&path, &data("one", "1")).await;
    other.merge(&path, &data("other", "1")).await;
    assert_eq!(one.merge(&path, &data("one", "2")).await.1["data"], json!({"one": "2", "other": "1"}));

    // Against the first server's cached copy, this patch would be a no-op.
    other.merge(&path, &data("one", "3")).await;
    one.merge(&path, &data("one", "2")).await;
    assert_eq!(other.get(&path).await.1["data"]["one"], "2");

    // Against the first server's cached copy, this update would conflict.
    let mut newest = other.merge(&path, &data("other", "2")).await.1;
    newest["data"]["one"] = "4".into();
    assert_eq!(one.ask(Method::PUT, &path, "", &newest.to_string()).await.0, 200);
    assert_eq!(other.ask(Method::PUT, &path, "", &newest.to_string()).await.0, 409);

    other.ask(Method::DELETE, &path, "", "").await;
    assert_eq!(one.merge(&path, &data("one", "4")).await.0, 404);
}

#[tokio::test]
async fn a_watch_resumes_on_another_server() {
    let (one, other) = two().await;
    let seen = other.create(MAPS, &named("a")).await;
    other.create(MAPS, &named("b")).await;
    other.handle.stop().await;
    let path = format!("{MAPS}?watch=1&resourceVersion={}", schema::ObjectExt::resource_version(&seen));
    assert_eq!(first_event(one.open(&path, ("accept", "*/*")).await).await["object"]["metadata"]["name"], "b");
}
