//! Machines that have all their files, with chosen tokens, before the cluster exists.

use api_client::resource::{CONFIG_MAPS, NODES};
use testkit::{Lab, Machine, until};

use crate::membership::{has, members, write};

const SERVER_TOKEN: &str = "9f2b6c1de07a48533cb1f6e4a98d0275e31c7b5a60f4d8929bd3a7c05e186f4b";
const WORKER_TOKEN: &str = "c40e97d15b3a826f0d7c419be65f2a83719e04cd58b6a3f2e1907d4c6ab85f30";
const NEXT_TOKEN: &str = "5d81f3a7096ec24b7a3f58d01c96e4b2308fd7a615ce49b0e27a6d93f18c054e";
const NEXT_WORKER_TOKEN: &str = "e7306b94f1ad52c8047e9b3d6a1f85c2d90b74e3185fa6c02b8d497e3a61f0c5";

fn list(servers: &[&Machine]) -> String {
    let addresses: Vec<String> = servers.iter().map(|server| server.address().to_string()).collect();
    format!("server: [{}]\ntoken-file: /etc/rudder/token\n", addresses.join(", "))
}

fn configure_server(machine: &Machine, servers: &[&Machine]) {
    let config = list(servers) + "control-plane: true\nworker-token-file: /etc/rudder/worker-token";
    machine.write("/etc/rudder/config.yaml", &config);
    machine.write("/etc/rudder/token", format!("{SERVER_TOKEN}\n"));
    machine.write("/etc/rudder/worker-token", format!("\u{feff}{WORKER_TOKEN}\r\n"));
}

async fn logs(machine: &Machine, text: &str) {
    until(&format!("{} logs {text:?}", machine.name()), async || {
        assert!(machine.is_running(), "rudder has exited on {}", machine.name());
        machine.log().contains(text)
    })
    .await;
}

async fn waits_for(first: &Machine, missing: &str) {
    logs(first, &format!("confirm that they have none: {missing} (")).await;
    first.must("cd /var/lib/rudder; test ! -e store; test ! -e pki");
}

pub async fn machines_form_one_cluster_in_any_order_and_no_second_one(lab: Lab) {
    let [a, b, c, worker] = lab.machines();
    let servers = [&a, &b, &c];
    servers.iter().for_each(|server| configure_server(server, &servers));
    worker.write("/etc/rudder/config.yaml", list(&servers));
    worker.write("/etc/rudder/token", WORKER_TOKEN);
    a.must("rudder check-config");
    // A worker's start ignores this setting.
    worker.must("rudder check-config --worker-token-file /etc/rudder/missing");
    for machine in [&worker, &c, &a] {
        machine.spawn("");
    }
    waits_for(&a, &format!("{} has not", b.url())).await;
    configure_server(&b, &[&a, &b]);
    b.spawn("");
    waits_for(&a, &format!("{} has another token or another `server`", b.url())).await;
    configure_server(&b, &servers);
    tokio::join!(a.kill(), b.stop(), c.kill());
    for server in [&b, &a, &c] {
        server.spawn("");
    }
    // The creation is interrupted when it has a store, and no record yet.
    a.must("timeout 100 sh -c 'until [ -e /var/lib/rudder/store/member/identity ]; do sleep 0.01; done'");
    a.kill().await;
    tokio::join!(a.start(""), b.ready(), c.ready(), worker.ready());
    assert_eq!(members(&c), "m1 m2 m3");
    worker.must("rudder check-config --config /dev/null --worker-token-file /etc/rudder/missing");
    b.client().get(&NODES, "", worker.name()).await.unwrap();
    let public = b.client().get(&CONFIG_MAPS, "kube-public", "cluster-info").await.unwrap();
    assert!(!public.to_string().contains("jws-kubeconfig"), "{public}");
    write(&b, "kept").await;

    // Nothing calls the first server now.
    tokio::join!(b.stop(), c.stop());
    a.wipe();
    configure_server(&a, &servers);
    a.spawn("");
    waits_for(&a, &format!("{} has not, {} has not", b.url(), c.url())).await;
    // A server whose disk is not mounted confirms nothing.
    c.refused("rudder --data-dir /var/lib/elsewhere", "has the pod network of a cluster");
    tokio::join!(b.start(""), c.start(""), a.ready());
    assert!(has(&a, "kept").await);
    assert_eq!(members(&a), "m1 m2 m3");

    b.must("rudder member remove m1");
    a.exited().await;
    a.refused("rudder", "removed from the cluster");
}

pub async fn a_chosen_token_is_revoked_like_any_other(lab: Lab) {
    let [a, b] = lab.machines();
    configure_server(&a, &[&a]);
    a.refused("rudder check-config", "`server` names only this machine");
    a.refused("rudder", "`server` names only this machine");
    configure_server(&a, &[&a, &b]);
    for (token, cause) in [(SERVER_TOKEN, "it has the servers' token"), ("secret", "64 hexadecimal digits")] {
        a.write("/etc/rudder/worker-token", token);
        a.refused("rudder check-config", cause);
        a.refused("rudder", cause);
    }

    // A cluster that exists gets its chosen tokens later.
    a.start("--config /dev/null").await;
    a.stop().await;
    configure_server(&a, &[&a, &b]);
    a.start("").await;
    let chosen = |role: &str| -> Vec<String> {
        let listed = a.must("rudder token list");
        let rows = listed.lines().filter(|row| row.contains(role) && row.contains("chosen"));
        rows.map(|row| row[..6].to_owned()).collect()
    };
    until("both are registered", async || chosen("server").len() + chosen("worker").len() == 2).await;
    let as_worker = |token: &str| format!("rudder join {} --token {token}", a.url());
    let as_server = |token: &str| format!("{} --control-plane", as_worker(token));
    for command in [as_server(WORKER_TOKEN), as_worker(SERVER_TOKEN), as_server(NEXT_TOKEN)] {
        b.refused(&command, "does not know this token");
    }
    let doctor = |token: &str| b.run(&as_server(token).replace("join", "doctor")).1;
    assert!(doctor(NEXT_TOKEN).contains("not on a verified connection"));
    assert!(doctor(SERVER_TOKEN).contains("1 of 1 other server reached"));

    let [former, revoked] = ["server", "worker"].map(|role| chosen(role).remove(0));
    // The workers' token gets into the servers' file, and then the two files are swapped.
    a.write("/etc/rudder/token", WORKER_TOKEN);
    a.restart().await;
    logs(&a, "both chosen tokens are ignored").await;
    a.write("/etc/rudder/worker-token", SERVER_TOKEN);
    a.restart().await;
    logs(&a, "`token` is ignored, because it is or was the workers' token").await;
    logs(&a, "`worker-token-file` is ignored, because it is or was the servers' token").await;
    assert_eq!([chosen("server"), chosen("worker")].concat(), [former.as_str(), revoked.as_str()]);
    b.refused(&as_server(WORKER_TOKEN), "does not know this token");

    a.must(&format!("rudder token revoke {revoked}"));
    a.write("/etc/rudder/worker-token", WORKER_TOKEN);
    a.write("/etc/rudder/token", NEXT_TOKEN);
    a.restart().await;
    logs(&a, &format!("the token {revoked} in `worker-token-file` is revoked")).await;
    until("the next token replaces the former", async || matches!(&chosen("server")[..], [id] if *id != former)).await;
    b.refused(&as_worker(WORKER_TOKEN), "does not take the token");
    b.refused(&as_server(SERVER_TOKEN), "unknown, expired or revoked");

    a.must("rudder rotate authority --keep-old");
    assert!(doctor(NEXT_TOKEN).contains("1 of 1 other server reached"));
    a.must("rudder rotate authority");
    a.write("/etc/rudder/worker-token", NEXT_WORKER_TOKEN);
    a.restart().await;
    logs(&a, "in `token` is revoked").await;
    b.refused(&as_server(NEXT_TOKEN), "does not know this token");
    b.start(as_worker(NEXT_WORKER_TOKEN).trim_start_matches("rudder ")).await;
}
