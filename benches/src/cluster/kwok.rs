//! Nodes that kwok simulates. One process with an administrator's identity renews all Leases and runs all pods.
//!
//! kwok opens each of its watches from `resourceVersion=0`, so after a restart of the server, and every 5 to 10 minutes,
//! it reads every pod again before it starts a new one. The benchmark has watches of its own, which resume.

use std::{
    collections::{HashMap, HashSet},
    fs,
    path::Path,
    process::Command,
    rc::Rc,
};

use anyhow::{Context as _, bail};
use launch::Process;
use serde_json::json;

use super::{
    Load,
    client::Client,
    kubelet::{self, pod_path},
    message::Object,
    reflector::{Event, Task},
    workload::Creation,
};

/// The files in kwok's directory. Its releases have the stages under this name.
pub const FILES: [&str; 2] = ["kwok", "stage-fast.yaml"];
/// Real nodes do not wait for each other. With kwok's default of 4, 10,000 Leases need each renewal answered in 4 ms.
const PARALLELISM: u32 = 64;

pub struct Kwok {
    process: Process,
    _watches: [Task; 2],
}

impl Kwok {
    /// `programs` has the [`FILES`]. Its settings and its log go to `dir`.
    pub fn start(programs: &Path, dir: &Path, load: &Rc<Load>, admin: &Rc<Client>) -> anyhow::Result<Kwok> {
        load.authority.write_kubeconfig(dir, "kwok", ("kwok", Some("system:masters")), *load.servers.current())?;
        // kwok gives a configuration from a file no defaults, so the other values repeat them.
        let settings = json!({
            "apiVersion": "config.kwok.x-k8s.io/v1alpha1", "kind": "KwokConfiguration",
            "options": {
                "nodeLeaseParallelism": PARALLELISM, "podPlayStageParallelism": PARALLELISM,
                "nodePlayStageParallelism": 4, "podsOnNodeSyncParallelism": 1, "enablePodsOnNodeSyncListPager": true,
                "cidr": "10.0.0.0/24",
            },
        });
        fs::write(dir.join("kwok.yaml"), settings.to_string())?;
        let [binary, stages] = FILES.map(|name| programs.join(name));
        let mut command = Command::new(&binary);
        command.current_dir(dir).env_clear().env("HOME", dir);
        command.args(["--kubeconfig=kwok.conf", "--manage-all-nodes", "--node-lease-duration-seconds=40", "--v=WARN"]);
        command.args(["--config=kwok.yaml", "--config"]).arg(stages);
        let log = fs::File::create(dir.join("kwok.log"))?;
        let process = Process::spawn(command, Some(log)).with_context(|| format!("start {}", binary.display()))?;
        Ok(Kwok { process, _watches: [watch_nodes(load, admin), watch_pods(load, admin)] })
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    pub fn check_running(&mut self) -> anyhow::Result<()> {
        match self.process.try_wait()? {
            Some(status) => bail!("kwok has ended ({status}):\n{}", self.process.log_tail()),
            None => Ok(()),
        }
    }
}

/// A Node without conditions, which kwok then makes ready.
pub fn node(number: u32) -> Creation {
    let mut node = kubelet::new_node(number);
    node["status"]["conditions"] = json!([]);
    ("/api/v1/nodes".into(), node)
}

fn watch_nodes(load: &Rc<Load>, admin: &Rc<Client>) -> Task {
    let mut usable = HashSet::<String>::new();
    let shared = load.clone();
    load.reflectors.start(admin, ("/api/v1/nodes", ""), 30, move |event| {
        if let Event::Changed(node) = event {
            let was_usable = usable.remove(node.name());
            usable.extend(node.node_is_usable().then(|| node.name().to_owned()));
            shared.ledger.borrow_mut().node_changes(was_usable, node.node_is_usable());
        }
    })
}

fn watch_pods(load: &Rc<Load>, admin: &Rc<Client>) -> Task {
    let mut pods = Pods { load: load.clone(), by_path: HashMap::new() };
    load.reflectors.start(admin, ("/api/v1/pods", "spec.nodeName!="), 30, move |event| match event {
        Event::Listing => pods.by_path.values_mut().for_each(|pod| pod.is_listed = false),
        Event::Listed => {
            let gone = pods.by_path.extract_if(|_, pod| !pod.is_listed);
            gone.for_each(|(path, _)| pods.load.ledger.borrow_mut().pod_ends(&path));
        }
        Event::Changed(pod) if !pod.is_terminating() => pods.observe(pod),
        Event::Changed(pod) | Event::Deleted(pod) => {
            if let Some((path, _)) = pods.by_path.remove_entry(&pod_path(pod)) {
                pods.load.ledger.borrow_mut().pod_ends(&path);
            }
        }
    })
}

/// The pods that are bound and not terminating.
struct Pods {
    load: Rc<Load>,
    by_path: HashMap<Rc<str>, Tracked>,
}

struct Tracked {
    has_started: bool,
    is_listed: bool,
}

impl Pods {
    fn observe(&mut self, pod: Object<'_>) {
        let path = pod_path(pod);
        let tracked = self.by_path.entry(path.clone()).or_insert_with(|| {
            self.load.pod_is_bound(path.clone());
            Tracked { has_started: false, is_listed: true }
        });
        tracked.is_listed = true;
        if pod.pod_is_ready() && !std::mem::replace(&mut tracked.has_started, true) {
            self.load.pod_has_started(path);
        }
    }
}
