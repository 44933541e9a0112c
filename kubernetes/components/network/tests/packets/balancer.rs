use schema::ObjectExt;
use serde_json::json;
use testkit::poll_blocking;

use crate::world::World;

#[test]
fn a_load_balancer_that_cannot_have_its_port_gets_a_warning() {
    let world = World::new();
    for (name, port) in [("a", 80), ("b", 80), ("c", 8472)] {
        let meta = json!({"namespace": "default", "name": name, "uid": name});
        let spec = json!({"type": "LoadBalancer", "ports": [{"port": port}]});
        world.api.put("services", json!({"metadata": meta, "spec": spec}));
    }
    world.spawn_component(|client, stop| async {
        network::balancer::run(client, Default::default(), Vec::new(), stop).await;
        Ok(())
    });
    let expected = [
        "Warning b: port 80/TCP of the nodes belongs to default/a",
        "Warning c: port 8472/TCP of the nodes is reserved for the nodes themselves",
    ];
    poll_blocking(|| {
        let events = world.api.list("events");
        let text = |it: &schema::Object| {
            format!("{} {}: {}", it.text("/type"), it.text("/involvedObject/name"), it.text("/message"))
        };
        let events: Vec<String> = events.iter().map(text).collect();
        if events == expected { Ok(()) } else { Err(format!("{events:?}")) }
    });
}
