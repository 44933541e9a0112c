//! Plans generated pods from their admission to their deletion. Nothing may panic, and the runtime's configuration must
//! stay small.

use std::{path::Path, time::Duration};

use api_types::{ApiObject, Json, core::Pod};
use object_generator::{Case, Settings, bases};
use prost::Message;
use serde_json::json;

use super::plan::{self, Step};
use crate::{
    options::Options,
    pod::{
        admission,
        cri_config::{self, ContainerInputs, dns, environment, hosts, mounts, resources},
        state::{VolumeState, WorkerState},
        status, support,
    },
    runtime::{
        Runtime, cri, labels,
        observed::{Observed, RuntimeContainer, RuntimeState, Sandbox},
    },
    spec::{self, downward_api, fixture},
    time::Time,
};

const NOW: Time = Time(1_800_000_000_000_000_000);
/// The most that containerd takes in one request.
const REQUEST_BYTES_MAX: usize = 16 << 20;

fn configure(pod: &Pod, options: &Options) {
    let node = fixture(json!({"status": {"allocatable": {"cpu": "2", "memory": "4Gi", "ephemeral-storage": "1Gi"}}}));
    let _ = admission::check_resources(pod, &node, &[pod.clone().into(), pod.clone().into()]);
    spec::resources::cgroup_limits(pod);
    hosts::file(pod, &["10.244.0.5".into()], "cluster.local", "");
    let names = dns::Settings { resolv_conf: None, cluster_dns: &[[10, 96, 0, 10].into()], cluster_domain: "c" };
    let _ = cri_config::sandbox(pod, 1, dns::of_pod(pod, &names).0, "/g".into(), None, options);
    let (services, sources, volumes, context): (_, _, _, downward_api::Context) = Default::default();
    let inputs = environment::Inputs { services: &services, sources: &sources, volumes: &volumes, context: &context };
    for (_, container) in spec::containers(pod).filter(|(_, one)| support::check_container(pod, one).is_ok()) {
        let Ok(variables) = environment::variables(pod, container, &inputs) else { continue };
        let mounts = container.volume_mounts.iter().map(|mount| mounts::of_volume_mount(mount, Path::new("/v"), false));
        let config = cri_config::container(ContainerInputs {
            pod,
            container,
            restarts: 0,
            image: &cri::Image::default(),
            variables: &variables,
            mounts: mounts.collect(),
            target: None,
            resources: resources::of_container(pod, container, 4 << 30),
            options,
        });
        assert!(config.map_or(0, |config| config.encoded_len()) <= REQUEST_BYTES_MAX);
    }
}

/// Plans and reports the pod while it starts, runs, has exited and is deleted.
fn plan(mut pod: Pod) {
    let mut observed = Observed::default();
    let state = WorkerState { volumes: VolumeState::Mounted, ..WorkerState::default() };
    let step = |pod: &mut Pod, observed: &Observed| {
        pod.status = status::generate(pod, observed, &state, &[], NOW);
        plan::next(pod, observed, &state, NOW)
    };
    assert_eq!(step(&mut pod, &observed), Step::CreateSandbox { attempt: 0 });
    let addresses = vec!["10.244.0.5".into()];
    let host_network = pod.spec.host_network;
    observed.sandboxes.push(Sandbox { ready: true, addresses, host_network, ..Sandbox::default() });
    for runtime_state in [RuntimeState::Running, RuntimeState::Exited] {
        let container = |(_, container): (_, &api_types::core::Container)| RuntimeContainer {
            name: container.name.to_string(),
            hash: labels::hash(container),
            state: runtime_state,
            ..RuntimeContainer::default()
        };
        observed.containers = spec::containers(&pod).map(container).collect();
        step(&mut pod, &observed);
    }
    pod.metadata.deletion_timestamp = pod.status.start_time;
    assert_eq!(step(&mut pod, &observed), Step::StopPod { recreate: false });
}

/// `GENERATED_PODS` sets the number of seeds.
#[tokio::test]
async fn generated_pods_are_planned() {
    let seeds = std::env::var("GENERATED_PODS").map_or(200, |text| text.parse().unwrap());
    let bases = bases().iter().filter(|base| base.resource.kind == "Pod").collect();
    let settings = Settings { namespace: "a".into(), image: "a".into(), bases, is_tenant: false };
    let root = tempfile::tempdir().unwrap();
    let options = Options { root_dir: root.path().to_owned(), ..Options::default() };
    let absent = Runtime::new(root.path().join("absent.sock").to_str().unwrap()).unwrap();
    let mut valid = 0;
    for seed in 0..seeds {
        let Some(object) = Case::new(&settings, seed, 100).defaulted() else { continue };
        let mut pod = Pod::from_json(&object).unwrap();
        // The server sets these.
        pod.metadata.uid = "uid".into();
        pod.metadata.deletion_timestamp = None;
        pod.metadata.deletion_grace_period_seconds = None;
        println!("pod {}", pod.name());
        configure(&pod, &options);
        let grace = Duration::from_secs(spec::grace_period(&pod).try_into().unwrap_or(0));
        absent.stop_container("id", grace).await.unwrap_err();
        plan(pod);
        valid += 1;
    }
    assert!(valid > seeds / 2, "only {valid} pods are valid");
}
