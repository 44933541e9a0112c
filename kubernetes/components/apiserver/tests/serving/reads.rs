//! Selectors, tables and errors of reads, as upstream's integration tests expect them.

use serde_json::{Value, json};

use crate::{MAPS, Server, named};

const TABLE: &str = "application/json;as=Table;g=meta.k8s.io";

#[tokio::test]
async fn selectors_that_match_nothing_give_an_empty_list() {
    let server = Server::start(|_| {}).await;
    server.create(MAPS, &named("a")).await;
    server.create(MAPS, &named("b")).await;
    for path in [
        &format!("{MAPS}?fieldSelector=metadata.name=a,metadata.name=b"),
        &format!("{MAPS}?fieldSelector=metadata.name=b,metadata.name=a"),
        "/api/v1/componentstatuses?labelSelector=a=b",
        "/api/v1/componentstatuses?fieldSelector=metadata.name!=etcd-0",
    ] {
        let (code, list) = server.get(path).await;
        assert_eq!(code, 200, "{list}");
        assert_eq!(list["items"], json!([]), "{path}");
    }
}

#[tokio::test]
async fn the_metadata_in_a_row_has_the_version_of_its_table() {
    let server = Server::start(|_| {}).await;
    server.create(MAPS, &named("a")).await;
    for version in ["v1", "v1beta1"] {
        for path in [MAPS, &format!("{MAPS}/a")] {
            let bytes = server.bytes(path, ("accept", &format!("{TABLE};v={version}"))).await;
            let table: Value = serde_json::from_slice(&bytes).unwrap();
            assert_eq!(table["rows"][0]["object"]["apiVersion"], format!("meta.k8s.io/{version}"), "{path}");
        }
    }
}

#[tokio::test]
async fn only_a_table_needs_a_valid_include_object() {
    let server = Server::start(|_| {}).await;
    let path = format!("{MAPS}?includeObject=All");
    assert_eq!(server.get(&path).await.0, 200);
    assert_eq!(server.open(&path, ("accept", &format!("{TABLE};v=v1"))).await.status(), 400);
}
