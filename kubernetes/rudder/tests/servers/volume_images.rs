//! The class `disk`. The tests' kernel has no DRBD, so `replicated` has the long run `replicated-volumes`.

use api_client::{
    Client, DeleteOptions, Patch, Selection,
    resource::{DEPLOYMENTS, EVENTS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, eventually, lan::SHARED, until, workloads};

use crate::{
    cluster::claim,
    volume_backups::{VOLUMES, cordon, deployment_with_claim, grown},
};

const WRITER: &str = "error=$(dd if=/dev/zero of=/data/large bs=1M count=40 2>&1); rm /data/large; echo $error >/data/error; \
                      while :; do echo $HOSTNAME >>/data/log; sleep 0.1; done";

pub async fn an_image_has_its_size_and_is_backed_up_moved_and_undeleted(lab: Lab) {
    let [server, worker] = lab.machines();
    server.start(&format!("--backup-dir {SHARED}/backups")).await;
    worker.join_worker(&server, "").await;
    let client = server.client();
    cordon(&client, &server, true).await;
    claims_wait_for_what_they_lack(&client).await;

    client.create(&PERSISTENT_VOLUME_CLAIMS, &sized("data", "disk", "32Mi")).await.unwrap();
    client.create(&DEPLOYMENTS, &deployment_with_claim(WRITER)).await.unwrap();
    let volume = volume_of(&client, "data").await;
    let data = format!("/run/rudder-volumes/{volume}/data");
    let log = format!("{data}/log");
    let written = grown(&worker, &log, "").await;
    assert!(worker.must(&format!("cat {data}/error")).contains("No space left on device"));
    let blocks = worker.must(&format!("stat -c '%s %b' {VOLUMES}/{volume}/image"));
    let [bytes, sectors] = [0, 1].map(|index| blocks.split(' ').nth(index).unwrap().parse::<u64>().unwrap());
    assert!(bytes == 32 << 20 && sectors * 512 >= bytes, "{blocks}");

    worker.kill().await;
    let written = grown(&worker, &log, &written).await;
    worker.restart().await;

    server.must("rudder volume backup data");
    assert!(server.must("rudder volume list").contains("frozen"));
    worker.must(&format!("touch {data}/later"));
    server.must("timeout 300 rudder volume restore data --yes");
    let written = grown(&worker, &log, &written).await;
    worker.must(&format!("test ! -e {data}/later"));

    server.must("timeout 300 rudder volume restore data --into plain --class local-path");
    let restored = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "plain").await.unwrap();
    let snapshot = &restored.text("/metadata/annotations/rudder.io~1restored-from")[..8];
    let again = format!("rudder volume restore data --backup {snapshot} --into plain --class local-path");
    server.refused(&format!("{again} --size 1Ti"), "delete it to change them");
    server.must(&format!("timeout 300 {again}"));
    let plain = format!("cat {VOLUMES}/{}/log", volume_of(&client, "plain").await);
    let copied = worker.must(&plain);
    assert!(!copied.is_empty() && written.starts_with(&copied), "{copied}");

    let large = format!("{VOLUMES}/{}/large", volume_of(&client, "plain").await);
    worker.must(&format!("head -c 17M /dev/zero >{large}"));
    server.must("rudder volume backup plain");
    server.refused("rudder volume restore plain --into small --class disk --size 16Mi", "give a larger --size");

    cordon(&client, &server, false).await;
    server.must(&format!("timeout 300 rudder volume move data --to {}", server.name()));
    let written = grown(&server, &log, &written).await;
    until("the worker has closed the image", async || !has_loop_device(&worker, &volume)).await;

    client.delete(&DEPLOYMENTS, "default", "writer", &DeleteOptions::default()).await.unwrap();
    client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", "data", &DeleteOptions::default()).await.unwrap();
    until("the volume is gone", async || {
        client.get(&PERSISTENT_VOLUMES, "", &volume).await.is_err_and(|error| error.is_not_found())
    })
    .await;
    until("the server has closed the image", async || !has_loop_device(&server, &volume)).await;
    server.must("timeout 300 rudder undelete pvc/data");
    client.create(&DEPLOYMENTS, &deployment_with_claim(WRITER)).await.unwrap();
    grown(&server, &log, &written).await;
}

pub async fn a_raw_device_grows_while_a_pod_has_it(lab: Lab) {
    let server = lab.machine();
    server.start("").await;
    let client = server.client();
    let mut raw = sized("raw", "disk", "1");
    raw["spec"]["volumeMode"] = "Block".into();
    client.create(&PERSISTENT_VOLUME_CLAIMS, &raw).await.unwrap();
    let script = "until echo far | dd of=/dev/raw bs=1M seek=20 conv=fsync; do sleep 0.2; done";
    let mut pod = workloads::pod("raw", script);
    pod["spec"]["restartPolicy"] = "Never".into();
    pod["spec"]["volumes"] = json!([{"name": "raw", "persistentVolumeClaim": {"claimName": "raw"}}]);
    pod["spec"]["containers"][0]["volumeDevices"] = json!([{"name": "raw", "devicePath": "/dev/raw"}]);
    until("the default service account exists", async || client.create(&PODS, &pod).await.is_ok()).await;
    workloads::until(&client, &PODS, "raw", |pod| pod.text("/status/phase") == "Running").await;

    assert_eq!(
        client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "raw").await.unwrap()["status"]["capacity"]["storage"],
        "16Mi"
    );

    let request = async |size: &str| {
        let patch = Patch::Merge(json!({"spec": {"resources": {"requests": {"storage": size}}}}));
        client.patch(&PERSISTENT_VOLUME_CLAIMS, "default", "raw", &patch).await.unwrap();
    };
    request("1Pi").await;
    await_event(&client, "raw", "Cannot grow the volume to 1Pi").await;
    request("32Mi").await;
    workloads::until(&client, &PODS, "raw", |pod| pod.text("/status/phase") == "Succeeded").await;
    workloads::until(&client, &PERSISTENT_VOLUME_CLAIMS, "raw", |raw| raw.text("/status/capacity/storage") == "32Mi")
        .await;
    let raw = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "raw").await.unwrap();
    assert_eq!(raw["status"]["allocatedResources"]["storage"], "32Mi");
    let volume = volume_of(&client, "raw").await;
    assert_eq!(server.must(&format!("dd if={VOLUMES}/{volume}/image bs=4 skip=5M count=1 status=none")), "far");
    until("the image is closed", async || !has_loop_device(&server, &volume)).await;
}

async fn claims_wait_for_what_they_lack(client: &Client) {
    for (name, class, size, cause) in [("huge", "disk", "1Pi", "has room for"), ("twice", "replicated", "16Mi", "drbd")]
    {
        client.create(&PERSISTENT_VOLUME_CLAIMS, &sized(name, class, size)).await.unwrap();
        await_event(client, name, cause).await;
        client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", name, &DeleteOptions::default()).await.unwrap();
    }
}

fn sized(name: &str, class: &str, size: &str) -> Object {
    let mut claim = claim(name);
    claim["spec"]["storageClassName"] = class.into();
    claim["spec"]["resources"]["requests"]["storage"] = size.into();
    claim
}

async fn await_event(client: &Client, claim: &str, text: &str) {
    until(&format!("the claim {claim} has an event with {text:?}"), async || {
        let events = client.list(&EVENTS, &Selection::all()).await.unwrap().items;
        events.iter().any(|event| event.text("/involvedObject/name") == claim && event.text("/message").contains(text))
    })
    .await;
}

async fn volume_of(client: &Client, claim: &str) -> String {
    eventually("the claim is bound", async || {
        let claim = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", claim).await.unwrap();
        claim["spec"]["volumeName"].as_str().map(str::to_owned)
    })
    .await
}

/// All machines share the kernel's loop devices, so it compares the files.
fn has_loop_device(machine: &Machine, volume: &str) -> bool {
    let images = format!("{VOLUMES}/{volume}*/image {VOLUMES}/.trash/{volume}*/image");
    !machine.must(&format!("for image in {images}; do losetup --associated $image; done")).is_empty()
}
