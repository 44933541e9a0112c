//! A start, a join, a reset and a recovery check the identity record. Each refusal's cure is run.

use api_client::{
    Patch,
    resource::{CONFIG_MAPS, NODES},
};
use serde_json::json;
use testkit::{Lab, Machine, lan::SHARED, until};

const DATA: &str = "/var/lib/rudder";

/// Runs a command that must be refused with `cause` and leave the data directory as it is.
#[track_caller]
fn refused_without_a_change(machine: &Machine, command: &str, cause: &str) {
    let checksum = format!("find {DATA} -type f ! -name rudder.lock ! -name disk-reserve | sort | xargs -r cksum");
    let before = machine.must(&checksum);
    machine.refused(&format!("timeout 100 rudder {command}"), cause);
    assert_eq!(machine.must(&checksum), before);
}

fn copy_data(from: &Machine, to: &Machine) {
    from.must(&format!("tar -C /var/lib --exclude=rudder/backups -Scf {SHARED}/data.tar rudder"));
    to.must(&format!("tar -C /var/lib -xf {SHARED}/data.tar; rm {SHARED}/data.tar"));
}

async fn has_the_object(server: &Machine) {
    server.client().get(&CONFIG_MAPS, "default", "kept").await.unwrap();
}

async fn gets_its_role_back(server: &Machine) {
    const ROLE: &str = "node-role.kubernetes.io/control-plane";
    let client = server.client();
    let removal = Patch::Merge(json!({"metadata": {"labels": {ROLE: null}}}));
    client.patch(&NODES, "", server.name(), &removal).await.unwrap();
    until("the Node has its role", async || {
        client.get(&NODES, "", server.name()).await.is_ok_and(|node| node["metadata"]["labels"][ROLE] == "")
    })
    .await;
}

pub async fn an_only_server_waits_for_its_disk_and_moves_with_it(lab: Lab) {
    let [old, new] = lab.machines();
    for variable in ["RUDDER_TOKEN", "RUDDER_TOKEN_FILE"] {
        old.refused(&format!("{variable}=x timeout 30 rudder"), "is for joining a cluster: set server too");
    }
    old.start("").await;
    let object = json!({"metadata": {"name": "kept", "namespace": "default"}});
    old.client().create(&CONFIG_MAPS, &object).await.unwrap();
    let boot = format!("{} --foreground", old.join_arguments("--control-plane"));
    old.stop().await;

    refused_without_a_change(&old, "--etcd-servers unix:///run/none", "set --etcd-servers as it was");
    for (disk, cause) in [(&*format!("{DATA}/store"), "is gone: mount its disk"), (DATA, "holds none: mount its disk")]
    {
        old.must(&format!("mount -t tmpfs -o mode=755 none {disk}"));
        refused_without_a_change(&old, "", cause);
        refused_without_a_change(&old, &boot, cause);
        old.must(&format!("umount {disk}"));
    }
    copy_data(&old, &new);
    old.must("hostname renamed");
    old.start(&boot).await;
    has_the_object(&old).await;
    gets_its_role_back(&old).await;

    refused_without_a_change(&new, "", "is a copy: its node runs at 10.88.0.1");
    refused_without_a_change(&new, "adopt --yes", "is a copy");
    old.power_off();
    refused_without_a_change(&new, "", "run `rudder adopt`");
    new.must("rudder adopt --yes");
    new.start("").await;
    has_the_object(&new).await;

    // The former machine gets a new disk, for a new cluster.
    old.power_on();
    old.must(&format!("mount -t tmpfs -o mode=755 none {DATA}; mkdir {DATA}/lost+found {DATA}/store"));
    refused_without_a_change(&old, "", "`rudder reset`");
    old.must(&format!("rudder reset --yes; test -d {DATA}/lost+found; umount {DATA}; rm -r {DATA}/*"));
    old.start("").await;
}

pub async fn copies_and_removed_servers_leave_the_cluster_alone(lab: Lab) {
    let [first, second, copy] = lab.machines();
    let is_member = || first.must("rudder member list").contains(second.name());
    first.start("").await;
    let join = first.join_arguments("--control-plane");
    second.start(&join).await;
    second.stop().await;
    copy_data(&second, &copy);
    for command in ["", &join, "leave --yes", "member recover --yes"] {
        refused_without_a_change(&copy, command, "belongs to another machine");
    }

    // The other server runs, and gives no answer that this one can trust.
    second.must(&format!("cd {DATA}/pki; mv ca.crt /run; cp front-proxy-ca.crt ca.crt"));
    refused_without_a_change(&second, "member recover --yes", "may still run at https://10.88.0.1:6443");
    second.must(&format!("mv /run/ca.crt {DATA}/pki"));
    second.start(&join).await;
    assert!(copy.must("rudder reset --yes").contains("m2 stays a server"));
    assert!(is_member());

    // It is removed without learning of it, as if it had been off.
    let state = second.must(&format!("cat {DATA}/server.json"));
    until("it is removed", async || first.run("rudder member remove m2 --yes").0).await;
    second.exited().await;
    refused_without_a_change(&second, &join, "removed from the cluster");
    assert!(!is_member());
    second.write(&format!("{DATA}/server.json"), state);
    second.must(&format!("mkdir {DATA}/store/former; touch {DATA}/store/former/lost-writes"));
    second.join_server(&first, "").await;
    assert!(is_member());
    second.must(&format!("cd {DATA}/store; test -e former/lost-writes; test -e former-2/identity"));
}

#[cfg(feature = "embedded-store")]
pub async fn an_only_server_takes_no_other_keys_or_store(lab: Lab) {
    let [server, other] = lab.machines();
    tokio::join!(server.start(""), other.start(""));
    let object = json!({"metadata": {"name": "kept", "namespace": "default"}});
    server.client().create(&CONFIG_MAPS, &object).await.unwrap();
    crate::backups::backed_up(&server, &server.client(), "", 1).await;
    tokio::join!(server.stop(), other.stop());
    let keys = || server.must(&format!("cd {DATA}/pki; cat ca.key sa.key | cksum"));
    let before = keys();

    server.must("rudder adopt --yes");
    other.must(&format!("tar -C {DATA} -Scf {SHARED}/store.tar store"));
    server.must(&format!("cd {DATA}; mv store own; tar -xf {SHARED}/store.tar; rm {SHARED}/store.tar"));
    refused_without_a_change(&server, "", "is not this server's store");
    server.must(&format!("cd {DATA}; rm -r store; mv own store"));

    for files in ["sa.key", "ca.*"] {
        server.must(&format!("cd {DATA}/pki; mkdir ../away; mv {files} ../away"));
        refused_without_a_change(&server, "", "is missing: put it back");
        server.must(&format!("cd {DATA}; mv away/* pki; rmdir away"));
    }

    // Without Rudder's CNI file, as with another network plugin.
    server.must(&format!("rm -f /etc/cni/net.d/*; mount -t tmpfs -o mode=755 none {DATA}"));
    refused_without_a_change(&server, "", "holds none: mount its disk");
    server.must(&format!("umount {DATA}; : >{DATA}/server.json"));
    refused_without_a_change(&server, "", "on the cluster's only server delete it");
    server.must(&format!("rm {DATA}/server.json"));
    server.start("").await;

    // The server saves a damaged key like any other.
    let versions = || server.must(&format!("ls {DATA}/backups/*/keys-*.json"));
    let known = versions();
    server.write(&format!("{DATA}/pki/ca.key"), "damaged");
    until("the damaged key is saved", async || versions() != known).await;
    server.stop().await;
    server.must(&format!(": >{DATA}/server.json"));
    let (is_restored, printed) = server.run("rudder restore --yes 2>&1");
    assert!(!is_restored, "{printed}");
    let flag = printed.lines().find_map(|line| line.strip_prefix("To try the keys before these, add "));
    server.must(&format!("rudder restore --yes {}", flag.expect(&printed)));
    server.start("").await;
    has_the_object(&server).await;
    assert_eq!(keys(), before);

    // The former series lacks a rotation. Its damaged keys are deleted first.
    let former = known.strip_prefix(&format!("{DATA}/backups/")).unwrap().split('/').next().unwrap();
    server.must(&format!("rm $(ls {DATA}/backups/{former}/keys-*.json | tail -1)"));
    server.must("rudder rotate encryption-key");
    let restore = format!("rudder restore --dry-run --from-server {former} 2>&1");
    crate::backups::keys_are_saved(&server, None).await;
    let (is_restored, printed) = server.run(&restore);
    assert!(!is_restored, "{printed}");
    let flag = printed.lines().find_map(|line| line.strip_prefix("To keep the rotation, add "));
    let flag = flag.expect(&printed);
    server.must(&format!("{restore} {flag}"));
    server.must(&format!("mkdir /var/lib/copy; cp -r {DATA}/backups/{former} /var/lib/copy"));
    server.refused("rudder restore --dry-run --from /var/lib/copy", flag);
    server.must(&format!("rudder restore --dry-run --from /var/lib/copy {flag}"));
}

#[cfg(feature = "embedded-store")]
pub async fn a_possible_clone_leaves_the_backups_alone(lab: Lab) {
    const FLAGS: &str = "--backup-dir /var/lib/share";
    let [server, second] = lab.machines();
    server.must(
        "mkdir -p /var/lib/share /run/class/dmi/id; cp -a /sys/class/net /run/class
         echo new >/run/class/dmi/id/product_uuid; mount --bind /run/class /sys/class",
    );
    server.start(FLAGS).await;
    crate::backups::backed_up(&server, &server.client(), FLAGS, 1).await;
    server.stop().await;
    let path = format!("{DATA}/machine.json");
    let mut record: serde_json::Value = serde_json::from_str(&server.must(&format!("cat {path}"))).unwrap();
    record["machine"]["hardware"] = json!("former");
    record["machine"]["cards"] = json!(["former"]);
    server.write(&path, record.to_string());

    let backups = || server.must("find /var/lib/share -type f | sort | xargs cksum");
    let before = backups();
    let is_paused = || crate::doctor::run(&server, "rudder status").1.contains("backups are paused");
    for name in ["first-start", "second-start"] {
        server.start(FLAGS).await;
        crate::membership::write(&server, name).await;
        assert_eq!(backups(), before);
        until("the status warns", async || is_paused()).await;
        let join = server.join_arguments("--control-plane");
        second.refused(&format!("timeout 100 rudder {join}"), "may be a clone, so no server can join it");
        second.must(&format!("cd {DATA}; test ! -e server.json && test ! -e pki/ca.key"));
        server.stop().await;
    }
    assert_eq!(backups(), before);
    let is_trial = || server.must(&format!("rudder restore --dry-run {FLAGS}")).contains("is a TEST RESTORE");
    assert!(is_trial());
    server.must("rudder adopt --yes");
    assert!(!is_trial());
    server.start(FLAGS).await;
    crate::backups::backed_up(&server, &server.client(), FLAGS, 1).await;
    assert!(!is_paused());
    second.join_server(&server, "").await;
    crate::backups::target::follows_the_first_server(&server, &second).await;
}
