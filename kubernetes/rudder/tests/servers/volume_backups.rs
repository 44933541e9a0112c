//! A claim's data through a backup, a move to another node, its deletion, and the loss of all machines.

use std::path::Path;

use api_client::{
    Client, ClientConfig, DeleteOptions, Patch, Selection,
    resource::{DEPLOYMENTS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, POD_DISRUPTION_BUDGETS, PODS},
};
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, eventually, lan::SHARED, until, workloads};

use crate::{backups::backed_up, cluster::claim, database::generation_in};

pub const VOLUMES: &str = "/var/lib/rudder/volumes";
/// Each pod appends lines with its own name.
const WRITER: &str = "i=0; while :; do i=$((i + 1)); echo $HOSTNAME $i >>/data/log; sleep 0.1; done";

pub async fn a_claim_is_backed_up_moved_and_restored_on_a_new_machine(lab: Lab) {
    let [server, worker, new] = lab.machines();
    server.must(&format!("mkdir {SHARED}/backups; echo open sesame >{SHARED}/passphrase"));
    let flags = format!("--backup-dir {SHARED}/backups --backup-passphrase-file {SHARED}/passphrase");
    server.start(&flags).await;
    worker.join_worker(&server, "").await;
    let client = server.client();
    cordon(&client, &server, true).await;
    let volume = start_writer(&client).await;
    let log = format!("{VOLUMES}/{volume}/log");
    let written = grown(&worker, &log, "").await;

    for (value, is_excluded) in [("false", true), ("true", false)] {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {"rudder.io/backup": value}}}));
        client.patch(&PERSISTENT_VOLUME_CLAIMS, "default", "data", &patch).await.unwrap();
        until("the list follows the claim's annotation", async || {
            server.must("rudder volume list").contains("excluded") == is_excluded
        })
        .await;
    }

    // restic reads a copy without Rudder.
    server.must("rudder volume backup data");
    let copied = server.must(&format!(
        "restic -q --no-cache --no-lock -r {SHARED}/backups/volumes/{volume} --password-file {SHARED}/passphrase \
         restore latest --target {SHARED}/copy >/dev/null; find {SHARED}/copy -name log -exec cat {{}} +"
    ));
    assert!(copied.starts_with(&written), "{copied}");

    // A budget holds the move up, so that it can be cancelled.
    let move_command = format!("timeout 300 rudder volume move data --to {}", server.name());
    server.refused(&move_command, "is cordoned");
    cordon(&client, &server, false).await;
    let budget = json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "all", "namespace": "default"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "writer"}}},
    });
    client.create(&POD_DISRUPTION_BUDGETS, &budget).await.unwrap();
    let _moving = server.background("move", &format!("exec {move_command}"));
    until("the eviction is refused", async || server.must("rudder volume list").contains("cannot be evicted")).await;
    assert!(server.must("timeout 300 rudder volume move data --cancel").contains("stays as it was"));
    client.delete(&POD_DISRUPTION_BUDGETS, "default", "all", &DeleteOptions::default()).await.unwrap();

    // The target gets every line that the source has ever had.
    server.must(&format!("mkdir -p {VOLUMES}/{volume}; echo unknown >{log}"));
    let printed = server.must(&move_command);
    generation_in(&printed, &format!("{VOLUMES}/{volume}.before-restore-"));
    assert_eq!(server.must(&format!("cat {VOLUMES}/{volume}.before-restore-*/log")), "unknown");
    until("the former directory is in the trash", async || !worker.path(&log).exists()).await;
    let last_on_worker = worker.must(&format!("cat {VOLUMES}/.trash/{volume}.*/log"));
    assert!(last_on_worker.starts_with(&copied));
    let written = grown(&server, &log, &last_on_worker).await;
    assert!(server.must(&move_command).contains("already"));
    assert!(server.must(&format!("rudder volume list --node {}", server.name())).contains(&volume));
    let on_worker = format!("rudder volume list --node {}", worker.name());
    assert!(!server.must(&format!("{on_worker} 2>/dev/null")).contains(&volume));
    generation_in(&server.must(&on_worker), &format!(" in {VOLUMES}/.trash/{volume}."));

    // The former node has no access to the repository any more.
    let stored = client.get(&PERSISTENT_VOLUMES, "", &volume).await.unwrap();
    let backups: Object = serde_json::from_str(stored.annotation("rudder.io/backups").unwrap()).unwrap();
    worker.must(&format!(
        "cd /var/lib/rudder; cat pki/kubelet-client-current.pem >{SHARED}/kubelet-client-current.pem; \
         sed 's|/var/lib/rudder/pki|{SHARED}|g' node.conf >{SHARED}/node.conf"
    ));
    let mut config = ClientConfig::from_kubeconfig(&Path::new(SHARED).join("node.conf")).unwrap();
    config.server = server.url();
    let path = format!("/rudder/volumes/v1/repositories/{volume}/{}/snapshots", backups.text("/repository"));
    let refusal = config.connect().unwrap().request_bytes(Method::GET, &path, None).await.unwrap_err();
    assert!(refusal.code() == Some(403) && refusal.to_string().contains("has no task"), "{refusal}");

    // A restore in place undoes what happened after the copy.
    server.must(&format!("rudder volume backup data; touch {VOLUMES}/{volume}/later"));
    server.must(&format!("timeout 300 rudder volume restore data --yes {flags}"));
    server.must(&format!("test ! -e {VOLUMES}/{volume}/later; test -e {VOLUMES}/{volume}.before-restore-*/later"));
    let former = server.must(&format!("dirname {VOLUMES}/{volume}.before-restore-*/later"));
    assert!(server.must("rudder volume list 2>&1").contains(&former));
    assert!(!server.must(&format!("rm -r {former}; rudder volume list 2>&1")).contains(&former));
    grown(&server, &log, &server.must(&format!("cat {log}"))).await;

    // A deleted claim whose data has left the trash gets its copy.
    client.delete(&DEPLOYMENTS, "default", "writer", &DeleteOptions::default()).await.unwrap();
    client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", "data", &DeleteOptions::default()).await.unwrap();
    until("the volume is gone", async || {
        client.get(&PERSISTENT_VOLUMES, "", &volume).await.is_err_and(|error| error.is_not_found())
    })
    .await;
    let printed = server.must(&format!("rm -r {VOLUMES}/.trash/{volume}.*; rudder undelete pvc/data"));
    assert!(printed.contains("gets its BACKUP") && server.path(&log).exists(), "{printed}");
    client.create(&DEPLOYMENTS, &writer()).await.unwrap();
    grown(&server, &log, &grown(&server, &log, &written).await).await;

    // Both machines lose their disks, and the new one has another name.
    let moment = schema::time::format_micro(time::OffsetDateTime::now_utc());
    backed_up(&server, &client, &flags, 1).await;
    copies_have_ended(&server).await;
    server.wipe();
    worker.wipe();
    let printed = new.must(&format!("rudder restore {flags} --to {moment}"));
    let line =
        printed.lines().find(|line| line.contains("default/data on node")).unwrap_or_else(|| panic!("{printed}"));
    assert!(line.contains("a backup of") && line.ends_with("old at that moment"), "{line}");
    assert!(printed.contains("is a TEST RESTORE"), "{printed}");
    let list_originals = format!("find {SHARED}/backups/volumes/pvc-* -type f | sort");
    let originals = new.must(&list_originals);
    let list_target = format!("find {SHARED}/backups -printf '%p %s %T@\\n' | sort");
    let target = new.must(&list_target);
    new.start(&flags).await;
    let client = new.client();

    // The former node might come back with newer data, so the claim waits until that is given up.
    let cure = format!("`kubectl delete node {}`", server.name());
    until("the claim waits for its node", async || {
        assert!(!new.path(&log).exists(), "the claim has left its node unasked");
        new.must("rudder volume list").contains(&cure)
    })
    .await;
    // A directory of the claim's name without a record may be newer than the copy, so a person decides.
    new.must(&format!("mkdir -p {VOLUMES}/{volume}; echo drill >{VOLUMES}/{volume}/drill"));
    let unknown = generation_in(&new.must("rudder volume list"), &format!(" in {VOLUMES}/{volume}"));
    let candidate = format!("{unknown} on node {} (last write", new.name());
    for command in ["rudder volume list", "rudder status", "rudder why pvc/data"] {
        until(&format!("`{command}` names the candidate"), async || {
            let printed = crate::doctor::run(&new, command).1;
            printed.split_whitespace().collect::<Vec<_>>().join(" ").contains(&candidate)
        })
        .await;
    }
    client.delete(&NODES, "", server.name(), &DeleteOptions::default()).await.unwrap();
    until("the claim still waits", async || new.must("rudder volume list").contains("join it again")).await;
    new.refused(&format!("rudder volume remove {unknown} --yes"), "may still need");
    assert!(!new.path(&log).exists(), "the claim has got its copy unasked");
    new.must(&format!("timeout 300 rudder volume restore data --node {} --yes {flags}", new.name()));
    let restored = grown(&new, &log, &written).await;
    let aside = new.must(&format!("test ! -e {VOLUMES}/{volume}/drill && dirname {VOLUMES}/{volume}.*/drill"));
    until("the list names the drill's directory", async || new.must("rudder volume list 2>&1").contains(&aside)).await;
    grown(&new, &log, &restored).await;

    // The trial has changed nothing in the original's target, and says so.
    let promote = "`rudder backup promote`";
    new.refused("timeout 300 rudder volume backup data", promote);
    until("the status warns", async || crate::doctor::run(&new, "rudder status").1.contains(promote)).await;
    backed_up(&new, &client, "--from /var/lib/rudder/backups", 1).await;
    assert_eq!(new.must(&list_target), target);

    // Once it is promoted, it makes backups of its own there, and restores from them.
    new.must(&format!("rudder backup promote --force --yes {flags}"));
    backed_up(&new, &client, &format!("--from {SHARED}/backups"), 1).await;
    assert!(!crate::doctor::run(&new, "rudder status").1.contains(promote));
    until("the promoted trial backs up volumes", async || new.run("timeout 300 rudder volume backup data").0).await;
    new.must(&format!("ls {SHARED}/backups/volumes-trial-*/{volume}/snapshots/*"));
    new.must(&format!("timeout 300 rudder volume restore data --yes {flags}"));
    grown(&new, &log, &restored).await;
    assert_eq!(new.must(&list_originals), originals);
    copies_have_ended(&new).await;
    new.wipe();

    let restore =
        format!("rudder restore {flags} --from {SHARED}/backups --from-server {} --to {moment}", server.name());
    a_drill_under_the_nodes_own_name_is_set_aside(&server, &restore, &flags, &volume).await;
}

/// `server` has the name of the claim's node, and an empty disk. The drill's pod still runs at the real restore.
async fn a_drill_under_the_nodes_own_name_is_set_aside(server: &Machine, restore: &str, flags: &str, volume: &str) {
    let directory = format!("{VOLUMES}/{volume}");
    let log = format!("{directory}/log");
    server.must(&format!("{restore} --force"));
    server.start(flags).await;
    let restored = grown(server, &log, "").await;
    grown(server, &log, &restored).await;
    server.must(&format!("touch {directory}/drill"));
    server.stop().await;

    // The drill's own backups are the newest on this machine.
    let both = format!("--from {SHARED}/backups --from /var/lib/rudder/backups");
    let printed = server.must(&format!("rudder restore {flags} {both} --replace --dry-run || true"));
    assert!(printed.contains("The backups of a test restore are left out"), "{printed}");
    server.must(&format!("{restore} --replace --force"));
    server.start(flags).await;
    let aside = eventually("the drill's directory is set aside", async || {
        let (exists, path) = server.run(&format!("ls {directory}.before-restore-*/drill"));
        exists.then(|| path.trim_end_matches("/drill").to_owned())
    })
    .await;
    until("the list names it", async || server.must("rudder volume list 2>&1").contains(&aside)).await;
    server.must(&format!("test ! -e {directory}/drill"));
    grown(server, &log, &server.must(&format!("cat {log}"))).await;
    copies_have_ended(server).await;
}

/// A copy follows each restore. Under cgroup v1 a frozen pod cannot be killed, so its machine would never go off.
pub async fn copies_have_ended(server: &Machine) {
    until("no copy is under way", async || !server.must("rudder volume list").contains("a backup is due")).await;
}

pub async fn lost_copies_are_noticed_and_made_again(lab: Lab) {
    let server = lab.machine();
    let flags = format!("--backup-dir {SHARED}/backups");
    server.must(&format!("mkdir {SHARED}/backups"));
    // On tmpfs, every file counts as changed.
    server.must(&format!(
        "cd /run; truncate -s 1G disk; mkfs.ext4 -q disk; mkdir -p {VOLUMES}; mount -o loop disk {VOLUMES}"
    ));
    server.start(&format!("{flags} --backup-volumes-interval 0")).await;
    let client = server.client();
    let volume = start_writer(&client).await;
    grown(&server, &format!("{VOLUMES}/{volume}/log"), "").await;
    let repository = format!("{SHARED}/backups/volumes/{volume}");
    let dry_run = "rudder restore --dry-run";
    let state = || server.must("rudder volume list");
    assert!(state().ends_with("it has no backup"), "{}", state());
    backed_up(&server, &client, &flags, 1).await;
    // A rollback keeps the volume, and a trial would not have it.
    assert!(server.must(dry_run).contains("NO backup; WARNING"));
    server.refused(&format!("{dry_run} --force"), "NO backup");
    server.must("timeout 300 rudder volume backup data");
    assert!(state().ends_with(" ok"), "{}", state());
    backed_up(&server, &client, &flags, 1).await;
    // The commands have none of the server's flags.
    assert!(server.must("rudder backup verify").contains("checked all data"));

    server.must(&format!("rm -r {repository}/data"));
    server.refused("rudder backup verify", "the repository is damaged");
    assert!(state().contains("damaged until the next backup"), "{}", state());
    server.refused("rudder backup verify", "the servers begin to verify its backups");
    server.refused(dry_run, "this backup cannot be restored");
    server.must("timeout 300 rudder volume backup data");
    assert!(server.must(dry_run).contains("It can be restored"));

    server.must(&format!("rm -r {repository}"));
    server.refused(dry_run, "none of its backups were found");
    server.refused("rudder backup verify", "its last backup is gone; `rudder volume backup -n default data`");
    server.must("timeout 300 rudder volume backup -n default data");
    assert!(!server.must("rudder backup verify").contains("Not checked"));

    // A disk with a copy is the same volume. What lies below its mount point is none then, and gets no backup.
    let directory = format!("{VOLUMES}/{volume}");
    server.must(&format!("cp -a {directory} /run/own-disk; mount --bind /run/own-disk {directory}"));
    until("the copy has a generation of its own", async || {
        let stored = client.get(&PERSISTENT_VOLUMES, "", &volume).await.unwrap();
        stored.annotation("rudder.io/generations").is_some_and(|generations| generations.contains("continues"))
    })
    .await;
    server.must(&format!("timeout 300 rudder volume backup data; umount {directory}"));
    let cure = "mount or unmount the right disk";
    assert!(state().contains(cure), "{}", state());
    server.refused("timeout 300 rudder volume backup data", cure);
    let below = generation_in(&server.must("rudder volume list 2>&1"), &format!(" in {directory}"));
    server.must(&format!("timeout 300 rudder volume choose data {below} --yes"));
    grown(&server, &format!("{directory}/log"), &server.must(&format!("cat {directory}/log"))).await;

    an_overrun_leaves_a_marked_copy(&server, &directory).await;

    // A restore gives what is readable, and names the rest.
    server.must(&format!("head -c 1M /dev/urandom >{VOLUMES}/{volume}/noise; timeout 300 rudder volume backup data"));
    server.must(&format!("dd if=/dev/zero of=$(ls -S {repository}/data/*/* | head -1) seek=1500 count=1 conv=notrunc"));
    server.refused("timeout 300 rudder volume restore data --yes", "incomplete: noise (1 in all)");
    server.must(&format!("test -s {VOLUMES}/{volume}/log"));

    an_idle_volume_is_not_frozen(&server).await;

    // The store's backups follow a disk that is mounted after the start.
    server.must(&format!("mount -t tmpfs tmpfs {SHARED}/backups"));
    backed_up(&server, &client, &flags, 1).await;
}

async fn an_overrun_leaves_a_marked_copy(server: &Machine, directory: &str) {
    let client = server.client();
    let pod =
        client.api::<api_types::core::Pod>().list(&Selection::all().namespace("default")).await.unwrap().remove(0);
    let back_up = || server.run("timeout 300 rudder volume backup data 2>&1").1;
    let annotate = async |annotations: Object| {
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        client.patch(&PODS, "default", &pod.metadata.name, &patch).await.unwrap();
    };
    let copy_with = async |annotations: Object, consistency: &str| {
        annotate(annotations).await;
        eventually("the kubelet follows the pod's annotations", async || {
            let printed = back_up();
            printed.contains(&format!("consistency: {consistency}")).then(|| printed.contains("may be inconsistent"))
        })
        .await
    };
    let freeze = "rudder.io/backup-freeze";
    let hook = "pre.hook.backup.velero.io/command";
    server.must(&format!("head -c 16M /dev/zero >>{directory}/log"));
    assert!(copy_with(json!({freeze: "1ms"}), "none").await);
    assert!(server.run("rudder status").1.contains("may be inconsistent: default/data"));

    // The cure that the warning names. The copy has the dump in the volume's place, and never an old one.
    let from = "rudder.io/backup-from";
    let dump = r#"["sh", "-c", "cd /data; rm -rf new; mkdir new; echo >new/row"]"#;
    assert!(!copy_with(json!({from: "new", hook: dump}), "hooks").await);
    let listed = server
        .must(&format!("cd {SHARED}/backups/volumes; restic --no-cache --no-lock -r pvc-* -p password ls latest"));
    assert!(listed.contains("/volume/row") && !listed.contains("/volume/log"), "{listed}");
    annotate(json!({hook: "true"})).await;
    until("an old dump is refused", async || back_up().contains("must create the directory new anew")).await;
    assert!(!copy_with(json!({freeze: "5m", from: null, hook: null}), "frozen").await);

    assert!(copy_with(json!({freeze: "1ms", hook: r#"["sh", "-c", "echo >/data/dump"]"#}), "hooks").await);
    // A restore is also the cure for a directory that is lost.
    server.must(&format!("mv {directory} {VOLUMES}/lost"));
    assert!(server.must("rudder volume list").contains(&format!("{directory} is missing")));
    let restore = "timeout 300 rudder volume restore data --yes";
    let printed = server.must(&format!("{restore} && test -s {directory}/log && test ! -e {directory}/dump"));
    let advice = printed.split('`').find_map(|part| part.strip_prefix("rudder volume restore CLAIM "));
    let advice = advice.filter(|flags| flags.ends_with("--allow-inconsistent")).unwrap_or_else(|| panic!("{printed}"));
    let printed = server.must(&format!("{restore} {advice} && test -e {directory}/dump"));
    assert!(printed.contains("takes the last consistent one"), "{printed}");
}

/// No freeze fits into the pod's limit, so a consistent copy shows that there was none.
async fn an_idle_volume_is_not_frozen(server: &Machine) {
    let client = server.client();
    let mut pod = workloads::pod("idle", "echo >/data/file; exec sleep 9999");
    pod["metadata"]["annotations"] = json!({"rudder.io/backup-freeze": "1ns"});
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "idle"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("idle")).await.unwrap();
    client.create(&PODS, &pod).await.unwrap();
    until("the file has settled, and is copied without a freeze", async || {
        server.run("timeout 300 rudder volume backup idle").1.contains("consistency: frozen")
    })
    .await;
}

/// Returns the name of its volume.
async fn start_writer(client: &Client) -> String {
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("data")).await.unwrap();
    client.create(&DEPLOYMENTS, &writer()).await.unwrap();
    eventually("a pod has used the volume", async || {
        let bound = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "data").await.unwrap();
        let volume = client.get(&PERSISTENT_VOLUMES, "", bound["spec"]["volumeName"].as_str()?).await.ok()?;
        (volume.annotation("rudder.io/directory") == Some("created")).then(|| volume.name().to_owned())
    })
    .await
}

fn writer() -> Object {
    deployment_with_claim(WRITER)
}

pub fn deployment_with_claim(script: &str) -> Object {
    let mut spec = workloads::pod("writer", script)["spec"].take();
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let mut deployment = workloads::deployment("writer", "");
    deployment["spec"]["replicas"] = 1.into();
    deployment["spec"]["template"]["spec"] = spec;
    deployment
}

pub async fn cordon(client: &Client, machine: &Machine, is_cordoned: bool) {
    let patch = Patch::Merge(json!({"spec": {"unschedulable": is_cordoned}}));
    client.patch(&NODES, "", machine.name(), &patch).await.unwrap();
    // A controller keeps a taint in step with the field, and a move refuses a node that still has it.
    until("the taint follows the cordon", async || {
        let node = client.get(&NODES, "", machine.name()).await.unwrap();
        let is_cordon = |taint: &Object| taint.text("/key") == "node.kubernetes.io/unschedulable";
        node.items("/spec/taints").iter().any(is_cordon) == is_cordoned
    })
    .await;
}

/// Waits until the file is longer than `before`, with which it must begin, and returns it.
pub async fn grown(machine: &Machine, file: &str, before: &str) -> String {
    eventually(&format!("a pod writes to {file} on {}", machine.name()), async || {
        let (exists, text) = machine.run(&format!("cat {file}"));
        assert!(!exists || text.starts_with(before), "lines are lost:\n{before}\nhas become\n{text}");
        (exists && text.len() > before.len()).then_some(text)
    })
    .await
}
