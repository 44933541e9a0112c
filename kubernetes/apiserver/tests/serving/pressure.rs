//! Oversized requests and large numbers of watches.

use http::Method;
use schema::ObjectExt;
use serde_json::json;

use crate::{MAPS, Server, first_event, named};

#[tokio::test]
async fn oversized_patches_are_rejected_and_change_nothing() {
    let server = Server::start(|_| {}).await;
    let before = server.create(MAPS, &named("a")).await;
    let labels: String = (0..1_000_000).map(|number| format!("\"l{number}\":\"\",")).collect();
    let operations = r#"{"op":"add","path":"/data","value":{}},"#.repeat(10_000);
    for (kind, body, code) in [
        ("merge", format!(r#"{{"data":{{"a":"{}"}}}}"#, "x".repeat(3 << 20)), 413),
        ("merge", format!(r#"{{"data":{{"a":"{}"}}}}"#, "x".repeat(2 << 20)), 422),
        ("merge", format!(r#"{{"metadata":{{"labels":{{{labels}"z":""}}}}}}"#), 413),
        ("merge", format!("{}1{}", r#"{"data":"#.repeat(1000), "}".repeat(1000)), 400),
        ("json", format!(r#"[{operations}{{"op":"remove","path":"/data"}}]"#), 413),
    ] {
        let response =
            server.ask(Method::PATCH, &format!("{MAPS}/a"), &format!("application/{kind}-patch+json"), &body).await;
        assert_eq!(response.0, code, "{body:.40}: {:.200}", response.1.text("/message"));
    }
    assert_eq!(server.get(&format!("{MAPS}/a")).await.1, before);
}

#[tokio::test]
async fn thousands_of_unread_watches_do_not_block_writes() {
    let server = Server::start(|_| {}).await;
    let version = server.create(MAPS, &named("a")).await.resource_version().to_owned();
    let path = format!("{MAPS}?watch=1&resourceVersion={version}&timeoutSeconds={}", i64::MAX);
    let mut watches = Vec::new();
    for _ in 0..5000 {
        watches.push(server.open(&path, ("accept", "*/*")).await);
    }
    assert_eq!(server.merge(&format!("{MAPS}/a"), &json!({"data": {"a": "b"}})).await.0, 200);
    for watch in watches {
        assert_eq!(first_event(watch).await["object"]["data"]["a"], "b");
    }
}
