//! A StatefulSet of one pod, with a file of lines in its claim. The pod, `NAME-0`, has the claim `data-NAME-0`.

use api_client::{
    Client, DeleteOptions,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, STATEFUL_SETS},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Machine, eventually, until, workloads};

use crate::{backups::history::delete, cluster::claim};

pub struct Database {
    server: Machine,
    client: Client,
    name: String,
    pod: String,
    pub claim: String,
}

impl Database {
    /// Returns when the servers know that the volume has data.
    pub async fn create(server: &Machine, name: &str) -> Self {
        let database = Self {
            server: server.clone(),
            client: server.client(),
            name: name.to_owned(),
            pod: format!("{name}-0"),
            claim: format!("data-{name}-0"),
        };
        database.deploy().await;
        until(&format!("a pod has used {}", database.claim), async || {
            let Some(volume) = database.volume().await else { return false };
            volume.annotation("rudder.io/directory") == Some("created")
        })
        .await;
        database
    }

    pub async fn deploy(&self) {
        let labels = json!({"app": self.name});
        let mut spec = workloads::pod(&self.name, "exec sleep 9999")["spec"].take();
        spec["terminationGracePeriodSeconds"] = 1.into();
        spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        let set = json!({"metadata": {"name": self.name, "namespace": "default"}, "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": spec},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim("data")["spec"]}],
        }});
        self.client.create(&STATEFUL_SETS, &set).await.unwrap();
    }

    /// Returns when the data is in the trash.
    pub async fn delete(&self) {
        let volume = self.volume().await.unwrap();
        delete(&self.client, &STATEFUL_SETS, "default", &self.name).await;
        delete(&self.client, &PERSISTENT_VOLUME_CLAIMS, "default", &self.claim).await;
        until("the volume is gone", async || {
            self.client.get(&PERSISTENT_VOLUMES, "", volume.name()).await.is_err_and(|error| error.is_not_found())
        })
        .await;
    }

    pub async fn volume(&self) -> Option<Object> {
        let bound = self.client.get(&PERSISTENT_VOLUME_CLAIMS, "default", &self.claim).await.ok()?;
        self.client.get(&PERSISTENT_VOLUMES, "", bound["spec"]["volumeName"].as_str()?).await.ok()
    }

    /// Runs `rudder volume VERB CLAIM ARGUMENTS` on the server.
    pub fn command(&self, verb: &str, arguments: &str) -> String {
        self.server.must(&format!("timeout 100 rudder volume {verb} {} {arguments}", self.claim))
    }

    /// The claim's row in `rudder volume list`.
    pub fn row(&self) -> String {
        let list = self.server.must("rudder volume list 2>/dev/null");
        list.lines().find(|row| row.contains(&format!(" {} ", self.claim))).unwrap_or_default().to_owned()
    }

    /// Waits until the pod runs on `node`, and runs the script in it.
    async fn exec(&self, node: &Machine, script: &str) -> String {
        eventually(&format!("{} runs on {}", self.pod, node.name()), async || {
            let pod = self.client.get(&PODS, "default", &self.pod).await.ok()?;
            let is_running = pod.text("/spec/nodeName") == node.name() && pod.is_condition_true("Ready");
            node.containers().iter().find(|container| container.pod == self.pod && is_running && !pod.is_deleted())?;
            let (is_ok, printed) = node.exec(&self.pod, script);
            is_ok.then_some(printed)
        })
        .await
    }

    pub async fn write(&self, node: &Machine, line: &str) {
        self.exec(node, &format!("echo {line} >>/data/lines")).await;
    }

    /// The lines, with spaces between them.
    pub async fn read(&self, node: &Machine) -> String {
        self.exec(node, "touch /data/lines; echo $(cat /data/lines)").await.trim().to_owned()
    }

    /// Like [`Self::read`], in a new pod. One that runs keeps its mount, whatever the cluster has decided since.
    pub async fn read_after_restart(&self, node: &Machine) -> String {
        let former =
            eventually("the pod exists", async || self.client.get(&PODS, "default", &self.pod).await.ok()).await;
        let deleted = self.client.delete(&PODS, "default", &self.pod, &DeleteOptions::default()).await;
        assert!(deleted.as_ref().err().is_none_or(api_client::Error::is_not_found), "{deleted:?}");
        until("the pod is replaced", async || {
            self.client.get(&PODS, "default", &self.pod).await.is_ok_and(|pod| pod.uid() != former.uid())
        })
        .await;
        self.read(node).await
    }
}

/// The id of the generation in a line that `rudder volume` prints about the directory with `path`.
pub fn generation_in(printed: &str, path: &str) -> String {
    let line = printed.lines().find(|line| line.contains(path));
    let id = line.and_then(|line| line.split_once(": generation ")?.1.split(' ').next());
    id.unwrap_or_else(|| panic!("no generation is in {path}:\n{printed}")).to_owned()
}
