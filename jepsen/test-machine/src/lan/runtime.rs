//! The containerd of a machine, and the containers that it runs.

use std::fs;

use serde_json::Value;

use super::{Host, IMAGE, Process, SHARED};
use crate::image;

/// containerd keeps a bundle here for each task of Kubernetes.
const BUNDLES: &str = "/run/containerd/io.containerd.runtime.v2.task/k8s.io";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Container {
    pub namespace: String,
    pub pod: String,
    pub name: String,
    pub id: String,
}

impl Host {
    pub(super) fn start_containerd(&self) {
        *self.containerd.lock() = Some(self.background("containerd", "exec containerd --log-level error"));
        image::wait_for_containerd(&self.path(image::SOCKET)).expect("containerd starts");
        self.must(&format!("ctr -n k8s.io images import {SHARED}/{IMAGE}"));
    }

    /// The containerd that was started at boot.
    pub fn containerd(&self) -> Process {
        self.containerd.lock().clone().expect("containerd was started")
    }

    /// Containers go on running.
    pub fn stop_containerd(&self) {
        let containerd = self.containerd();
        containerd.signal(libc::SIGTERM);
        containerd.wait();
    }

    /// The containers whose process is alive, without sandboxes, sorted.
    pub fn containers(&self) -> Vec<Container> {
        let bundles = self.path_if_on(BUNDLES).into_iter().flat_map(fs::read_dir).flatten().flatten();
        let mut containers: Vec<Container> =
            bundles.filter_map(|bundle| self.container(bundle.file_name().to_str()?)).collect();
        containers.sort();
        containers
    }

    fn container(&self, id: &str) -> Option<Container> {
        let read = |file: &str| fs::read_to_string(self.path_if_on(&format!("{BUNDLES}/{id}/{file}"))?).ok();
        // A zombie has no executable.
        fs::read_link(self.path_if_on(&format!("/proc/{}/exe", read("init.pid")?.trim().parse::<u32>().ok()?))?)
            .ok()?;
        let config: Value = serde_json::from_str(&read("config.json")?).ok()?;
        let annotation =
            |name: &str| Some(config["annotations"][format!("io.kubernetes.cri.{name}")].as_str()?.to_owned());
        Some(Container {
            namespace: annotation("sandbox-namespace")?,
            pod: annotation("sandbox-name")?,
            name: annotation("container-name")?,
            id: id.to_owned(),
        })
    }

    /// Runs a script in the first container of a pod, and returns whether it succeeded and what it printed.
    #[track_caller]
    pub fn exec(&self, pod: &str, script: &str) -> (bool, String) {
        let container = self.containers().into_iter().find(|container| container.pod == pod);
        let container = container.unwrap_or_else(|| panic!("{} has no running pod {pod}", self.name()));
        let mut runc = self.command("runc");
        runc.args(["--root", "/run/containerd/runc/k8s.io", "exec", &container.id, "sh", "-ec"]);
        let output = runc.arg(format!("exec 2>&1\n{script}")).output().expect("util-linux is installed");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned())
    }
}
