//! A node on a machine as other systems provide it, and what it says while one of its parts fails.

use std::net::UdpSocket;

use api_client::{
    Client,
    resource::{INGRESSES, NODES, SERVICES},
};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{
    Lab, Machine, eventually, image,
    lan::{Process, TEST_ADDRESS},
    until,
    workloads::service,
};

use crate::{
    doctor::{ERROR, WARNING, finds, is_healthy, run},
    status::status_until,
};

const CONFIG: &str = "/etc/containerd/config.toml";
const DOCKERS_CONFIG: &str = "#   Copyright\n\ndisabled_plugins = [\"cri\"]\n\n#root = \"/var/lib/containerd\"\n";
/// As in an unprivileged container, no process below it can lower its OOM score.
const CONFINED: &str = "setpriv --bounding-set -sys_resource --inh-caps -sys_resource";
const MANIFEST: &str = "/etc/kubernetes/manifests/typo.yaml";
const ARCHIVE: &str = "/var/lib/rudder/images/broken.tar";
/// It stands for an `nft` that is too old, or that crashes on another program's set.
const NFT: &str = "#!/bin/sh\nkill -SEGV $$\n";
/// While this runs, no other process can write the table of Services.
const OWN_TABLE: &str = "exec 3<>/run/owner; exec /usr/sbin/nft --interactive <&3";

pub async fn a_node_starts_on_other_systems_and_says_what_fails(lab: Lab) {
    let machine = lab.machine();
    // Links to the CNI plugins must not reach the /opt of the machine that runs the test.
    machine
        .must("mkdir /run/opt /run/work; mount -t overlay -o lowerdir=/opt,upperdir=/run/opt,workdir=/run/work o /opt");
    machine.write("/run/nft", NFT);
    machine.must("install /run/nft $(dirname $(command -v rudder))");
    add_resolver(&machine);
    machine.stop_containerd();
    the_cure_for_oom_scores_fits_each_file(&machine).await;

    machine.write(CONFIG, DOCKERS_CONFIG);
    let mut containerd = start_containerd(&machine).await;
    machine.spawn("");
    for problem in ["does not serve CRI", "may not lower OOM scores"] {
        status_until(&machine, ERROR, &[problem]).await;
        machine.must(&finds(&machine, "rudder doctor", ERROR, "runtime", problem));
        stop(&containerd);
        containerd = start_containerd(&machine).await;
    }
    machine.ready().await;
    let client = machine.client();
    client.create(&SERVICES, &service("web")).await.unwrap();
    machine.run_pod(&client, "web", "echo page >/index.html; exec httpd -f -h /").await;
    until("the Service answers", async || {
        machine.exec("web", "wget -qO- http://web.default.svc.cluster.local").1 == "page"
    })
    .await;
    let (_, answer) = machine.exec("web", "nslookup -type=a shop.example.org.");
    assert!(answer.contains("192.0.2.7"), "{answer}");

    only_usable_images_count_as_imported(&machine);
    failures_are_shown_until_their_causes_are_gone(&machine, &client).await;
    the_ports_of_the_ingress_are_opened(&machine, &client).await;
}

/// systemd-resolved's files, and the server behind its stub, which has every name at 192.0.2.7.
fn add_resolver(machine: &Machine) {
    machine.must("mkdir -p /run/systemd/resolve");
    machine.write("/etc/resolv.conf", "nameserver 127.0.0.53\n");
    machine.write("/run/systemd/resolve/resolv.conf", format!("nameserver {TEST_ADDRESS}\n"));
    let socket = UdpSocket::bind((TEST_ADDRESS, 53)).unwrap();
    std::thread::spawn(move || {
        const HEADER: [u8; 10] = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
        const ANSWER: [u8; 16] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 7];
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            // The question is a name that ends with a zero, a type and a class.
            let length = query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
            socket.send_to(&[&query[..2], &HEADER, &query[12..12 + length], &ANSWER].concat(), client).unwrap();
        }
    });
}

async fn start_containerd(machine: &Machine) -> Process {
    let script = format!("echo 0 >/proc/self/oom_score_adj; exec {CONFINED} containerd --log-level error");
    let containerd = machine.background("containerd", &script);
    until("containerd answers", async || {
        assert!(containerd.status().is_none(), "{}", containerd.log());
        machine.run("ctr --connect-timeout 1s version").0
    })
    .await;
    containerd
}

fn stop(containerd: &Process) {
    containerd.signal(libc::SIGTERM);
    containerd.wait();
}

async fn the_cure_for_oom_scores_fits_each_file(machine: &Machine) {
    let doctor = format!("{CONFINED} rudder doctor");
    for prepare in [
        format!("rm {CONFIG}"),
        format!("containerd config default >{CONFIG}"),
        format!("printf 'version = 2\\n[plugins.\"io.containerd.grpc.v1.cri\".cni]\\nmax_conf_num = 1' >{CONFIG}"),
    ] {
        machine.must(&prepare);
        let cure = finds(machine, &doctor, ERROR, "runtime", "restrict_oom_score_adj");
        machine.must(&cure);
        machine.must(&cure);
        is_healthy(machine, &doctor);
        let containerd = start_containerd(machine).await;
        until("doctor accepts the running containerd", async || run(machine, &doctor).0 == 0).await;
        stop(&containerd);
    }
}

fn only_usable_images_count_as_imported(machine: &Machine) {
    let export = |name: &str| {
        let ctr = "ctr -n k8s.io images";
        machine.must(&format!("{ctr} tag {} {name}; {ctr} export /run/oci.tar {name}; {ctr} rm {name}", image::NAME));
    };
    export("short:1");
    assert_eq!(machine.must("rudder image import /run/oci.tar"), "docker.io/library/short:1");
    export("example.org/untagged");
    machine.refused("rudder image import /run/oci.tar", "no usable image example.org/untagged");
}

async fn failures_are_shown_until_their_causes_are_gone(machine: &Machine, client: &Client) {
    machine.must("mkdir -p /etc/kubernetes/manifests /var/lib/rudder/images");
    machine.write(MANIFEST, "kind: Pod\n  apiVersion: v1\n");
    machine.write(ARCHIVE, "not an archive");
    machine.must("mkfifo /run/owner");
    let owner = machine.background("owner", OWN_TABLE);
    machine.must("echo 'delete table ip rudder-services; add table ip rudder-services { flags owner; }' >/run/owner");
    let refused = "services: the rules for Services are not up to date: cannot write the table ip rudder-services";
    let all = [refused, MANIFEST, ARCHIVE];
    status_until(machine, ERROR, &all).await;
    for failure in all {
        finds(machine, "rudder doctor", ERROR, "parts", failure);
    }
    for (object, failures) in [("", &all[..]), ("node/m1", &all), ("pod/web", &[refused]), ("svc/web", &[refused])] {
        let printed = eventually(&format!("`rudder why {object}` has the failures"), async || {
            let (_, printed) = run(machine, &format!("rudder why {object}"));
            failures.iter().all(|failure| printed.contains(failure)).then_some(printed)
        })
        .await;
        assert_eq!(printed.matches("NodePartFailing").count(), failures.len(), "{printed}");
    }
    let is_ready = async || client.get(&NODES, "", "m1").await.unwrap().is_condition_true("Ready");
    until("a node that cannot write its rules is not Ready", async || !is_ready().await).await;

    stop(&owner);
    until("the node is Ready again", is_ready).await;
    machine.must(&format!("rm $(dirname $(command -v rudder))/nft {MANIFEST} {ARCHIVE}"));
    status_until(machine, 0, &[]).await;
    is_healthy(machine, "rudder doctor");
    until("`rudder why` finds nothing", async || run(machine, "rudder why node/m1").0 == 0).await;
}

async fn the_ports_of_the_ingress_are_opened(machine: &Machine, client: &Client) {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let rule =
        json!({"host": "web.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let ingress = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": {"rules": [rule]}});
    client.create(&INGRESSES, &ingress).await.unwrap();
    until("the proxy listens", async || machine.must("ss -Hltnp 'sport = 80'").contains("rudder-ingress")).await;
    let nice_values = machine.must("grep -hs '(rudder-ingress)' /proc/[0-9]*/task/*/stat | cut -d' ' -f19 | sort -u");
    assert!(nice_values.trim().parse::<u8>().is_ok(), "the proxy has the server's priority: {nice_values}");
    machine.must("nft 'table inet wall { chain input { type filter hook input priority 0; tcp dport 80 drop; }; }'");
    machine.must(&finds(machine, "rudder doctor", WARNING, "firewall", "visitors of the Ingress (80/tcp)"));
    is_healthy(machine, "rudder doctor");
}
