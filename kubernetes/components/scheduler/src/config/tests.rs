use flags::Flags;
use serde_json::json;

use super::*;
use crate::framework::{Plugin, PluginSet, ScoringStrategy, Shape};

fn without(plugins: &[Plugin]) -> PluginSet {
    Plugin::ALL.iter().copied().filter(|plugin| !plugins.contains(plugin)).collect()
}

fn configured(profiles: Value) -> Result<Options, InvalidConfig> {
    let mut options = Options::default();
    let config = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "podMaxBackoffSeconds": 30,
        "leaderElection": {"leaderElect": false},
        "profiles": profiles,
    });
    options.apply_config(&config).map(|()| options)
}

#[test]
fn profiles_choose_plugins_and_weights() {
    let options = configured(json!([
        {"schedulerName": "default-scheduler"},
        {
            "schedulerName": "packing",
            "plugins": {
                "filter": {"disabled": [{"name": "NodePorts"}]},
                "score": {"disabled": [{"name": "*"}], "enabled": [{"name": "NodeResourcesFit", "weight": 5}]},
            },
            "pluginConfig": [{
                "name": "NodeResourcesFit",
                "args": {"scoringStrategy": {"type": "MostAllocated", "resources": [{"name": "cpu", "weight": 3}]}},
            }],
        },
    ]))
    .unwrap();
    assert!(!options.elects_leader);
    assert_eq!(options.longest_backoff, Duration::from_secs(30));
    assert_eq!(options.profiles[0], Profile::default());
    let packing = &options.profiles[1];
    assert_eq!(packing.rules, without(&[Plugin::NodePorts]));
    assert_eq!((packing.weights.resources, packing.weights.taints), (5, 0));
    assert_eq!(packing.strategy, ScoringStrategy { shape: Shape::MostAllocated, resources: vec![("cpu".into(), 3)] });
}

#[test]
fn pre_filter_and_pre_score_change_neither_filters_nor_weights() {
    let plugin_set = json!({"disabled": [{"name": "*"}], "enabled": [{"name": "InterPodAffinity"}]});
    for point in ["preFilter", "preScore"] {
        let options = configured(json!([{"plugins": {point: plugin_set}}])).unwrap();
        assert_eq!(options.profiles, [Profile::default()], "{point}");
    }
}

#[test]
fn errors_name_their_cause() {
    let error = |profiles: Value| configured(profiles).err().unwrap().to_string();
    let twice = json!([{"schedulerName": "a"}, {"schedulerName": "a"}]);
    assert_eq!(error(twice), "profiles: Duplicate value: \"a\"");
    let unknown = json!([{"plugins": {"filter": {"enabled": [{"name": "Mine"}]}}}]);
    assert_eq!(error(unknown), "initializing profiles: Mine does not exist");
    let with_args = |name: &str, args: Value| json!([{"pluginConfig": [{"name": name, "args": args}]}]);
    for (profiles, named) in [
        (json!([{"plugins": {"permit": {"enabled": [{"name": "Coscheduling"}]}}}]), "Coscheduling"),
        (json!([{"plugins": {"bind": {"disabled": [{"name": "*"}]}}}]), "DefaultBinder"),
        (json!([{"plugins": {"score": {"disable": []}}}]), "profiles[0].plugins.score.disable"),
        (json!([{"percentageOfNodesToScore": 101}]), "percentageOfNodesToScore"),
        (with_args("VolumeBinding", json!({"shape": [{"utilization": 5}, {"utilization": 5}]})), "shape[1]"),
        (with_args("VolumeBinding", json!({"shape": [{"utilization": 0, "score": 11}]})), "score"),
        (with_args("DynamicResources", json!({"bindingTimeout": "999ms"})), "bindingTimeout"),
        (with_args("VolumeBinding", json!({"bindTimeoutSeconds": "1m"})), "bindTimeoutSeconds"),
        (with_args("NodeResourcesFit", json!({"scoringStrategy": {"typ": ""}})), "args.scoringStrategy.typ"),
    ] {
        let error = error(profiles);
        assert!(error.contains(named), "{error}");
    }
}

#[test]
fn arguments_reach_their_plugins() {
    let options = configured(json!([{
        "percentageOfNodesToScore": 30,
        "plugins": {"postFilter": {"disabled": [{"name": "*"}]}},
        "pluginConfig": [
            {"name": "DefaultPreemption", "args": {"minCandidateNodesAbsolute": 5}},
            {"name": "VolumeBinding", "args": {"kind": "VolumeBindingArgs", "bindTimeoutSeconds": 20}},
            {"name": "NodeResourcesBalancedAllocation", "args": {"resources": [{"name": "cpu", "weight": 1}]}},
            {"name": "InterPodAffinity", "args": {"ignorePreferredTermsOfExistingPods": true}},
        ],
    }]));
    let expected = Profile {
        rules: without(&[Plugin::DefaultPreemption]),
        percentage_to_score: 30,
        preemption_candidates: (10, 5),
        bind_timeout: Duration::from_secs(20),
        balanced: vec!["cpu".into()],
        ignores_preferences_of_others: true,
        ..Profile::default()
    };
    assert_eq!(options.unwrap().profiles, [expected]);
}

#[test]
fn the_last_state_of_a_gate_counts() {
    let shape = json!({"name": "VolumeBinding", "args": {"shape": [{"utilization": 0, "score": 10}]}});
    let apply = |states: [&str; 2]| {
        let mut options = configured(json!([{"pluginConfig": [shape]}])).unwrap();
        options.apply_feature_gates(&states.map(|state| format!("StorageCapacityScoring={state}")))
    };
    apply(["false", "true"]).unwrap();
    let error = apply(["true", "false"]).unwrap_err().to_string();
    assert!(error.contains("shape needs the feature gate"), "{error}");
}

#[test]
fn flags_choose_the_lease() {
    let read = |line: &str| Options::from_flags(&Flags::read(FLAGS, line.split(' ').map(str::to_owned)).unwrap(), &[]);
    let options = read("--leader-elect-resource-name=second --leader-elect-lease-duration=1m").unwrap();
    assert_eq!((options.lease.name.as_str(), options.lease_timings.lease_duration().as_secs()), ("second", 60));
    for flag in ["--leader-elect-renew-deadline=20s", "--leader-elect-retry-period=soon"] {
        let error = read(flag).err().unwrap().to_string();
        assert!(error.contains(flag.split_once('=').unwrap().0), "{error}");
    }
}
