//! Pins what the kubelet gives to the runtime, writes to disk and reports for two realistic pods. Nodes are upgraded
//! under running pods, so a changed hash, uid or label restarts or orphans containers.

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Debug,
    fs,
    mem::take,
    path::Path,
};

use api_types::{ApiObject, Json, core::Pod};
use serde_json::json;

use super::{
    cri_config::{self, ContainerInputs, dns, environment, hosts, mounts, resources, user_namespace},
    source::{decode, mirror},
    state::WorkerState,
    status,
};
use crate::{
    options::Options,
    paths,
    runtime::{
        cri, labels,
        observed::{Observed, RuntimeContainer, RuntimeState, Sandbox},
    },
    spec::{self, downward_api, fixture},
    time::Time,
};

const NOW: Time = Time(1_800_000_000_000_000_000);

#[derive(Default)]
struct Record(Vec<String>);

impl Record {
    /// Records the fields that are not zero, so that a new CRI field changes nothing.
    fn add(&mut self, title: &str, value: &impl Debug) {
        let zero = [": \"\",", ": 0,", ": false,", ": None,", ": [],", ": {},"];
        let text = format!("{value:#?}");
        let lines = text.lines().map(str::trim).filter(|line| !zero.iter().any(|zero| line.ends_with(zero)));
        self.0.push(format!("== {title}"));
        self.0.extend(lines.filter(|line| !line.starts_with([')', '}', ']'])).map(str::to_owned));
    }

    fn add_map(&mut self, title: &str, map: &mut HashMap<String, String>) {
        self.0.push(format!("== {title}"));
        self.0.extend(BTreeMap::from_iter(take(map)).iter().map(|(key, value)| format!("{key}={value}")));
    }

    fn add_json(&mut self, title: &str, value: &impl Json) {
        self.0.push(format!("== {title}\n{}", value.to_json()));
    }

    fn add_pod(&mut self, pod: &Pod, options: &Options) {
        let names = dns::Settings {
            resolv_conf: Some("nameserver 10.0.0.2"),
            cluster_dns: &[[10, 96, 0, 10].into()],
            cluster_domain: "c",
        };
        let users = user_namespace::of_pod(options, pod).unwrap();
        let mut sandbox =
            cri_config::sandbox(pod, 1, dns::of_pod(pod, &names).0, "/g".into(), users.as_ref(), options).unwrap();
        self.add_map("sandbox labels", &mut sandbox.labels);
        self.add_map("sandbox annotations", &mut sandbox.annotations);
        self.add("sandbox", &sandbox);
        let addresses = vec!["10.244.0.5".to_owned()];
        self.add("hosts", &hosts::file(pod, &addresses, "c", "node\n"));
        let limits = spec::resources::cgroup_limits(pod);
        self.add("cgroup", &(limits.shares, limits.quota, limits.memory));

        let mut observed = Observed::default();
        let (services, sources, volumes) = Default::default();
        let context = downward_api::Context { pod_addresses: addresses.clone(), ..Default::default() };
        let inputs =
            environment::Inputs { services: &services, sources: &sources, volumes: &volumes, context: &context };
        for (role, container) in spec::containers(pod) {
            let variables = environment::variables(pod, container, &inputs).unwrap();
            let mounts =
                container.volume_mounts.iter().map(|mount| mounts::of_volume_mount(mount, Path::new("/v"), false));
            let mut config = cri_config::container(ContainerInputs {
                pod,
                container,
                restarts: 2,
                image: &cri::Image { id: "sha256:1".into(), ..Default::default() },
                variables: &variables,
                mounts: mounts.collect(),
                target: (role == spec::Role::Ephemeral).then(|| "target".into()),
                resources: resources::of_container(pod, container, 4 << 30),
                options,
            })
            .unwrap();
            // The masked paths depend on the machine's CPUs.
            config.linux.as_mut().unwrap().security_context.as_mut().unwrap().masked_paths.truncate(1);
            let variables: Vec<_> = take(&mut config.envs)
                .into_iter()
                .map(|env| (env.key, String::from_utf8(env.value).unwrap()))
                .collect();
            self.add_map("container labels", &mut config.labels);
            self.add_map("container annotations", &mut config.annotations);
            self.add("container", &(config, variables));
            observed.containers.push(RuntimeContainer {
                name: container.name.to_string(),
                reference: format!("containerd://{}", container.name),
                hash: labels::hash(container),
                state: if role == spec::Role::Init { RuntimeState::Exited } else { RuntimeState::Running },
                started: NOW,
                user: Some((1, 2, vec![3])),
                ..Default::default()
            });
        }
        let status = |observed| status::generate(pod, observed, &WorkerState::default(), &["10.0.0.1".into()], NOW);
        let nothing = Observed::default();
        self.add_json("first status", &status(&nothing));
        let host_network = pod.spec.host_network;
        observed.sandboxes.push(Sandbox { ready: true, addresses, host_network, ..Default::default() });
        self.add_json("running status", &status(&observed));
    }
}

#[test]
fn pods_look_the_same_as_in_earlier_releases() {
    let root = tempfile::tempdir().unwrap();
    let options = Options { root_dir: root.path().to_owned(), ..Options::default() };
    let mut record = Record::default();

    let pod = Pod::from_slice(include_bytes!("deployment-pod.json")).unwrap();
    record.add_pod(&pod, &options);
    record.add("userns", &fs::read_to_string(paths::pod_directory(&options, pod.uid()).join("userns")).unwrap());

    let file = Path::new("/etc/kubernetes/manifests/etcd.yaml");
    let (pod, _) = decode::pod(include_bytes!("static-pod.yaml"), file, "n1").unwrap();
    let node = fixture(json!({"metadata": {"name": "n1", "uid": "node-uid"}}));
    record.add_json("mirror pod", &mirror::build(&pod, &node));
    record.add_pod(&pod, &options);

    let actual = record.0.join("\n").replace(root.path().to_str().unwrap(), "ROOT");
    let expected = include_str!("expected.txt");
    for (number, (actual, expected)) in actual.lines().zip(expected.lines()).enumerate() {
        assert_eq!(actual, expected, "line {} of expected.txt", number + 1);
    }
    assert_eq!(actual.lines().count(), expected.lines().count());
}
