//! Creates and deletes Services that compete for a few addresses and node ports.

use api_client::{DeleteOptions, resource::SERVICES};
use rand::{Rng as _, rngs::StdRng};
use serde_json::json;

use super::{Load, NAMESPACE, within};

/// More than [`crate::cluster::SERVICE_RANGE`] has addresses.
const NAMES: u32 = 16;
const NODE_PORTS: std::ops::Range<u16> = 30_000..30_004;

/// One client of one server. Errors are expected, and the store shows what became of each request.
pub async fn run(load: Load, server: usize, mut random: StdRng) {
    let client = &load.server(server).1;
    while load.goes_on_after(random.random_range(50..500)).await {
        let name = format!("service-{}", random.random_range(0..NAMES));
        if random.random_bool(0.4) {
            let _ = within(3000, client.delete(&SERVICES, NAMESPACE, &name, &DeleteOptions::default())).await;
            continue;
        }
        let mut service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": NAMESPACE},
            "spec": {"ports": [{"port": 80}]},
        });
        if random.random_bool(0.3) {
            service["spec"]["clusterIP"] = format!("10.96.0.{}", random.random_range(2..6)).into();
        }
        if random.random_bool(0.6) {
            service["spec"]["type"] = "NodePort".into();
            if random.random_bool(0.7) {
                service["spec"]["ports"][0]["nodePort"] = random.random_range(NODE_PORTS).into();
            }
        }
        let _ = within(3000, client.create(&SERVICES, &service)).await;
    }
}
