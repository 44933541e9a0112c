//! The policies under which images that are already on the node need credentials too.

use kubelet::Options;
use schema::Object;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{Api, create, outcome, registry};

/// Uses the registry, the secret `login`, the node's credentials and the images of `a_private_image_needs_credentials`.
pub async fn only_allowlisted_images_are_open(login: Object, mut options: Options) {
    let api = &Api::start();
    let stop = CancellationToken::new();
    let server = registry::ADDRESS;
    api.change("secrets", "login", |secret| *secret = login);
    options.document["imagePullCredentialsVerificationPolicy"] = "NeverVerifyAllowlistedImages".into();
    options.document["preloadedImagesVerificationAllowlist"] = json!(["busybox"]);
    let running = tokio::spawn(kubelet::run(api.client(), options, kubelet::Embedding::default(), stop.clone()));
    let starts = async |name: &str, image: &str, policy: &str, secrets: &[&str]| {
        let container = json!({"name": "c", "image": image, "imagePullPolicy": policy});
        let secrets: Vec<_> = secrets.iter().map(|name| json!({"name": name})).collect();
        create(api, name, json!({"containers": [container], "imagePullSecrets": secrets}));
        let outcome = outcome(api, name).await;
        assert!(outcome == "Running" || outcome.starts_with("ErrImageNeverPull"), "{name}: {outcome}");
        outcome == "Running"
    };
    let [base, provided] = ["base", "provided"].map(|name| format!("{server}/{name}:1"));
    tokio::join!(
        async {
            assert!(starts("listed", "busybox:test", "Never", &[]).await);
            assert!(!starts("unlisted", testkit::image::NAME, "Never", &[]).await);
        },
        // Both images are on the node without a record. A pull decides who may use them.
        async {
            assert!(!starts("unverified", &base, "Never", &[]).await);
            assert!(starts("pulls-openly", &base, "IfNotPresent", &[]).await);
            assert!(starts("verified", &base, "Never", &[]).await);
        },
        async {
            assert!(starts("pulls-with-secret", &provided, "IfNotPresent", &["login"]).await);
            assert!(starts("has-secret", &provided, "Never", &["login"]).await);
            assert!(!starts("lacks-secret", &provided, "Never", &[]).await);
        },
    );
    stop.cancel();
    running.await.unwrap().unwrap();
}
