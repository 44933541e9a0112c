//! What the error for a bad patch shows.

use http::Method;
use serde_json::json;

use crate::Server;

#[tokio::test]
async fn a_bad_strategic_patch_does_not_show_the_stored_object() {
    let server = Server::start(|_| {}).await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let password = "aHVudGVy";
    server.create(secrets, &json!({"metadata": {"name": "a"}, "data": {"password": password}})).await;
    let path = format!("{secrets}/a?fieldValidation=Strict");
    for patch in [r#"{"metadata": {"labels": "mistake"}}"#, r#"{"unknown": "mistake"}"#] {
        let (code, status) = server.ask(Method::PATCH, &path, "application/strategic-merge-patch+json", patch).await;
        let status = status.to_string();
        assert_eq!(code, 422, "{status}");
        assert!(status.contains("mistake") && !status.contains(password), "{status}");
    }
}
