//! The example that opens the crate's documentation, against the real API server.

use std::time::Duration;

use testkit_api::Api;
use tokio::time::timeout;

#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../examples/config_map.rs"]
mod config_map;

#[tokio::test]
async fn the_opening_example_runs_and_leaves_nothing_behind() {
    let api = Api::start();
    timeout(Duration::from_secs(60), config_map::run(api.client())).await.unwrap().unwrap();
    assert_eq!(api.get("configmaps", "greeting"), None);
}
