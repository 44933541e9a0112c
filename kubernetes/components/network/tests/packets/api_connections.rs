use std::{
    io::{ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    time::Duration,
};

use serde_json::json;
use testkit::poll_blocking;

use crate::world::World;

#[test]
fn a_connection_to_an_api_server_that_has_left_is_reset() {
    let world = World::new();
    // Like a frozen server, the listener's kernel acknowledges everything, and nothing responds.
    let _frozen = world.outside.run(|| TcpListener::bind("192.168.7.9:6443").unwrap());
    let servers = |addresses: &[&str]| {
        let endpoints: Vec<_> = addresses.iter().map(|address| json!({"addresses": [address]})).collect();
        let labels = json!({"kubernetes.io/service-name": "kubernetes"});
        let slice = json!({
            "metadata": {"namespace": "default", "name": "kubernetes", "labels": labels},
            "ports": [{"name": "", "port": 6443, "protocol": "TCP"}], "endpoints": endpoints,
        });
        world.api.put("endpointslices", slice);
    };
    let spec = json!({"clusterIPs": ["10.96.0.1"], "ports": [{"port": 443}]});
    let service = json!({"metadata": {"namespace": "default", "name": "kubernetes"}, "spec": spec});
    world.api.put("services", service);
    world.outside.sh("ip route add 10.1.0.0/24 via 192.168.7.1");
    servers(&["192.168.7.9"]);
    world.spawn_component(|client, stop| async move {
        stop.run_until_cancelled(network::api_connections::reset_stale(client, [10, 96, 0, 1].into())).await;
        Ok(())
    });
    world.proxy();
    world.node.eventually("nft list table ip rudder-services | grep 192.168.7.9");
    let connect = || TcpStream::connect("10.96.0.1:443").unwrap();
    let mut connection = world.first.run(connect);
    // One of a pod and one of the node wait for a response, as a watch does.
    let waiting = [world.first.run(connect), world.node.run(connect)];

    servers(&["10.1.0.3"]);
    let error = poll_blocking(|| connection.write(b"x").err().ok_or_else(|| "the connection is open".to_owned()));
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    for mut connection in waiting {
        connection.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        assert_eq!(connection.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}
