//! `rudder status` and `rudder doctor` in a cluster of two servers and a worker.

use api_client::{
    Client, DeleteOptions, Patch,
    resource::{CONFIG_MAPS, LEASES, NAMESPACES, NODES, PODS, SERVICE_ACCOUNTS},
};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::{Lab, Machine, eventually, until, workloads::pod};

use crate::doctor::{ERROR, SHIFTED, WARNING, add_name_server, finds, is_healthy, run};

/// Waits until `rudder status` exits with this code and shows these texts. Each screen is in the machine's logs.
pub async fn status_until(machine: &Machine, code: i32, texts: &[&str]) -> String {
    eventually(&format!("the status of {} has {texts:?} and exit code {code}", machine.name()), async || {
        let process = machine.background("status", "exec rudder status");
        let exited = process.wait().code();
        let screen = process.log();
        (exited == Some(code) && texts.iter().all(|text| screen.contains(text))).then_some(screen)
    })
    .await
}

pub async fn status_and_doctor_follow_a_cluster_through_its_faults(lab: Lab) {
    let [a, b, worker] = lab.machines();
    [&a, &b, &worker].into_iter().for_each(add_name_server);
    a.start("--service-cidr 10.90.0.0/16").await;
    before_the_join(&a, &worker);
    tokio::join!(b.join_server(&a, ""), worker.join_worker(&a, ""));

    let healthy = ["2 of 2 ready", "quorum (needs 2 of 2 voters)", "of 2.0 GiB, no alarms", "s ago", "3 of 3 Ready"];
    status_until(&b, 0, &healthy).await;
    status_until(&worker, 0, &["m3: worker, running", "2 of 2 ready", "unknown on a worker", "3 of 3 Ready"]).await;
    let report: Value = serde_json::from_str(&a.must("rudder status -o json --timeout 30s")).unwrap();
    assert_eq!((report.text("/result"), report.text("/servers/1/name")), ("ok", "m2"));
    assert!(report.flag("/store/hasQuorum") && report.int("/backups/0/ageSeconds").is_some(), "{report}");
    [&a, &b, &worker].into_iter().for_each(|machine| is_healthy(machine, "rudder doctor"));
    finds(&worker, &format!("{SHIFTED}=+400d rudder doctor"), ERROR, "certificates", "have expired");
    crate::why::links::a_broken_link_is_found(&a, &b, &worker).await;
    a_firewall_is_cured(&worker);

    let client = a.client();
    for number in 0..20 {
        client.create(&NODES, &json!({"metadata": {"name": format!("lost-{number:02}")}})).await.unwrap();
    }
    let screen = status_until(&a, WARNING, &["3 of 23 Ready", "and 12 more", "20 nodes not Ready: lost-00,"]).await;
    assert!(screen.lines().count() <= 24, "{screen}");

    b.kill().await;
    status_until(&a, ERROR, &["NO QUORUM", "1 of 2 voters answer", "member recover", "m2 is unreachable"]).await;
    status_until(&b, ERROR, &["m2: server, stopped", "systemctl start rudder", "directory "]).await;
    status_until(&worker, ERROR, &["0 of 2 ready"]).await;
    a.freeze();
    let (code, screen) = run(&a, "timeout 60 rudder status --timeout 200ms");
    assert!(code == ERROR && screen.contains("its API server does not answer"), "{screen}");
}

pub async fn status_shows_failing_backups_and_a_full_store(lab: Lab) {
    let server = lab.machine();
    server.write("/run/s3", "aws_access_key_id=a\naws_secret_access_key=b\n");
    // Nothing listens on this port of the test machine.
    let s3 = "--backup-s3 s3://bucket --backup-s3-endpoint http://127.0.0.1:9000 --backup-s3-credentials-file /run/s3";
    server.start(&format!("{s3} --backup-without-passphrase --store-arg quota-backend-bytes=8000000")).await;
    status_until(&server, WARNING, &["s3 none since the start", "backups to S3 fail", "of 7.6 MiB"]).await;

    let client = server.client();
    let name = |name: &str| json!({"metadata": {"name": name, "namespace": "tenant"}});
    client.create(&NAMESPACES, &json!({"metadata": {"name": "tenant"}})).await.unwrap();
    eventually("the namespace has its account", async || client.get(&SERVICE_ACCOUNTS, "tenant", "default").await.ok())
        .await;
    let mut running = pod("running", "sleep 1000");
    running["metadata"]["namespace"] = "tenant".into();
    client.create(&PODS, &running).await.unwrap();
    until("the pod is Ready", async || {
        client.get(&PODS, "tenant", "running").await.unwrap().is_condition_true("Ready")
    })
    .await;
    let mut held = name("held");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    client.create(&CONFIG_MAPS, &held).await.unwrap();

    let refusal = fill(&client, "default").await;
    assert!(refusal.contains("database space exceeded") && refusal.contains("quota-backend-bytes"), "{refusal}");
    let advice =
        ["m1 has raised the alarm NOSPACE", "delete objects, or restart", "higher --store-arg quota-backend-bytes"];
    status_until(&server, ERROR, &[&advice[..], &["by the guard store-quota"]].concat()).await;

    // The server starts with a store that is far beyond its quota, and a namespace can be deleted in it.
    server.stop().await;
    server.start("--store-arg quota-backend-bytes=4000000").await;
    client.create(&LEASES, &name("lease")).await.unwrap();
    client.delete(&NAMESPACES, "", "tenant", &DeleteOptions::default()).await.unwrap();
    until("the deletion has begun", async || client.get(&CONFIG_MAPS, "tenant", "held").await.unwrap().is_deleted())
        .await;
    client
        .patch(&CONFIG_MAPS, "tenant", "held", &Patch::Merge(json!({"metadata": {"finalizers": null}})))
        .await
        .unwrap();
    until("the namespace is gone", async || {
        client.get(&NAMESPACES, "", "tenant").await.is_err_and(|error| error.is_not_found())
    })
    .await;
    status_until(&server, ERROR, &["NOSPACE", "1 of 1 Ready"]).await;

    // Each of the two cures is enough.
    server.stop().await;
    server.start("--store-arg quota-backend-bytes=14000000").await;
    client.create(&NAMESPACES, &json!({"metadata": {"name": "more"}})).await.unwrap();
    fill(&client, "more").await;
    client.delete(&NAMESPACES, "", "more", &DeleteOptions::default()).await.unwrap();
    status_until(&server, 0, &["no alarms"]).await;
    client.create(&NAMESPACES, &json!({"metadata": {"name": "after"}})).await.unwrap();
}

/// Creates large objects until one is refused, and returns the error.
async fn fill(client: &Client, namespace: &str) -> String {
    let large = json!({"metadata": {"generateName": "a", "namespace": namespace}, "data": {"a": "a".repeat(900_000)}});
    eventually("the store is full", async || client.create(&CONFIG_MAPS, &large).await.err()).await.to_string()
}

fn before_the_join(server: &Machine, worker: &Machine) {
    let doctor = format!("rudder {}", server.join_arguments("").replacen("join", "doctor", 1));
    is_healthy(worker, &doctor);
    finds(worker, &format!("rudder doctor {}:6444", server.address()), ERROR, "servers", "Connection refused");
    finds(worker, &format!("{SHIFTED}=+40 {doctor}"), WARNING, "clock", "s ahead of");
    finds(worker, &format!("{SHIFTED}=-3d {doctor}"), ERROR, "clock", "s behind");

    // The ranges come from the server.
    worker.must("ip route add 10.90.3.0/24 dev eth0");
    finds(worker, &doctor, WARNING, "ranges", "--service-cidr 10.90.0.0/16 overlaps");
    worker.must("ip route delete 10.90.3.0/24");

    server.must("ip link set eth0 mtu 1400");
    finds(worker, &doctor, WARNING, "mtu", "only 1400");
    server.must("ip link set eth0 mtu 1500");
    let small = "chain input { type filter hook input priority 0; iif eth0 meta length > 1400 drop; }";
    server.must(&format!("nft 'table ip path {{ {small}; }}'"));
    finds(worker, &doctor, ERROR, "mtu", "full packets of 1500 bytes do not");
    server.must("nft delete table ip path");
}

fn a_firewall_is_cured(worker: &Machine) {
    let chain = "chain input { type filter hook input priority 0; policy drop; ct state established accept; }";
    worker.must(&format!("nft 'table inet wall {{ {chain}; }}'"));
    worker.must(&finds(worker, "rudder doctor", ERROR, "firewall", "logs and exec (10250/tcp)"));
    is_healthy(worker, "rudder doctor");
}
