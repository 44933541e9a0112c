//! The options of kube-scheduler: its flags and its configuration file (`kubescheduler.config.k8s.io/v1`).

use std::{path::PathBuf, time::Duration};

use api_client::LeaseTimings;
use flags::{Flag, Flags};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    Options, config_fields,
    extender::Extender,
    node_scores::{Shape, Strategy},
    plugin::Plugin,
    profile::Profile,
    selector::{Labels, NodeSelector, NodeTerm},
    spread::Constraint,
};

pub const FLAGS: &[Flag] = &[
    Flag::value("config"),
    Flag::value("kubeconfig"),
    Flag::switch("leader-elect"),
    Flag::value("pod-max-in-unschedulable-pods-duration").without_effect(),
    Flag::value("authentication-kubeconfig").without_effect(),
    Flag::switch("authentication-skip-lookup").without_effect(),
    Flag::value("authentication-token-webhook-cache-ttl").without_effect(),
    Flag::switch("authentication-tolerate-lookup-failure").without_effect(),
    Flag::list("authorization-always-allow-paths").without_effect(),
    Flag::value("authorization-kubeconfig").without_effect(),
    Flag::value("authorization-webhook-cache-authorized-ttl").without_effect(),
    Flag::value("authorization-webhook-cache-unauthorized-ttl").without_effect(),
    Flag::value("cert-dir").without_effect(),
    Flag::value("client-ca-file").without_effect(),
    Flag::list("feature-gates").without_effect(),
    Flag::value("kube-api-burst").without_effect(),
    Flag::value("kube-api-content-type").without_effect(),
    Flag::value("kube-api-qps").without_effect(),
    Flag::value("leader-elect-lease-duration"),
    Flag::value("leader-elect-renew-deadline"),
    Flag::value("leader-elect-resource-lock"),
    Flag::value("leader-elect-resource-name"),
    Flag::value("leader-elect-resource-namespace"),
    Flag::value("leader-elect-retry-period"),
    Flag::value("master").without_effect(),
    Flag::list("tls-cipher-suites").without_effect(),
    Flag::value("tls-min-version").without_effect(),
];

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Flag(#[from] flags::Error),
    #[error("{0}")]
    Election(String),
    #[error("--config {path}: {reason}")]
    File { path: String, reason: String },
}

/// The flags for leader election, and the fields that they stand for.
const ELECTION_FLAGS: [(&str, &str); 6] = [
    ("leader-elect-lease-duration", "leaseDuration"),
    ("leader-elect-renew-deadline", "renewDeadline"),
    ("leader-elect-retry-period", "retryPeriod"),
    ("leader-elect-resource-lock", "resourceLock"),
    ("leader-elect-resource-name", "resourceName"),
    ("leader-elect-resource-namespace", "resourceNamespace"),
];

impl Options {
    /// The configuration file counts before the flags, except for those of leader election, as in the original.
    pub fn from_flags(flags: &Flags) -> Result<Self, ConfigError> {
        let mut options = Self {
            kubeconfig: flags.text("kubeconfig").map(PathBuf::from),
            elects_leader: flags.switch("leader-elect").unwrap_or(true),
            ..Self::default()
        };
        if let Some(path) = flags.text("config") {
            let fault = |reason: String| ConfigError::File { path: path.to_owned(), reason };
            let text = std::fs::read_to_string(path).map_err(|error| fault(error.to_string()))?;
            let config: Value = serde_saphyr::from_str(&text).map_err(|error| fault(error.to_string()))?;
            options.configure(&config).map_err(fault)?;
        }
        let mut election = json!({"leaderElect": flags.switch("leader-elect")});
        for (flag, field) in ELECTION_FLAGS {
            election[field] = flags.text(flag).into();
        }
        options.configure_election(&election).map_err(ConfigError::Election)?;
        Ok(options)
    }

    fn configure_election(&mut self, config: &Value) -> Result<(), String> {
        self.elects_leader = config["leaderElect"].as_bool().unwrap_or(self.elects_leader);
        if !self.elects_leader {
            return Ok(());
        }
        let text = |field: &str| config[field].as_str().filter(|text| !text.is_empty());
        let invalid = |field: &str, reason: &str| {
            let flag = ELECTION_FLAGS.iter().find(|(_, own)| *own == field).map_or("", |(flag, _)| flag);
            format!("--{flag} or leaderElection.{field}: {} {reason}", config[field])
        };
        if text("resourceLock").is_some_and(|lock| lock != "leases") {
            return Err(invalid("resourceLock", "is not supported, only \"leases\""));
        }
        for (field, part) in [("resourceNamespace", &mut self.lease.namespace), ("resourceName", &mut self.lease.name)]
        {
            if let Some(text) = text(field) {
                *part = text.to_owned();
            }
        }
        let duration = |field: &str, before: Duration| {
            if config[field].is_null() {
                return Ok(before);
            }
            match text(field).and_then(schema::time::parse_duration).map(u64::try_from) {
                Some(Ok(0)) => Ok(before),
                Some(Ok(nanos)) => Ok(Duration::from_nanos(nanos)),
                _ => Err(invalid(field, "is not a positive duration")),
            }
        };
        let before = self.lease_timings;
        self.lease_timings = LeaseTimings::new(
            duration("leaseDuration", before.lease_duration())?,
            duration("renewDeadline", before.renew_deadline())?,
            duration("retryPeriod", before.retry_period())?,
        )
        .map_err(|error| error.to_string())?;
        Ok(())
    }

    /// By a `KubeSchedulerConfiguration`.
    pub fn configure(&mut self, config: &Value) -> Result<(), String> {
        if config["apiVersion"] != "kubescheduler.config.k8s.io/v1" || config["kind"] != "KubeSchedulerConfiguration" {
            return Err(format!(
                "no kind {:?} is registered for version {:?}",
                config.text("/kind"),
                config.text("/apiVersion")
            ));
        }
        config_fields::check(config)?;
        self.extenders = config.items("/extenders").iter().map(Extender::read).collect::<Result<_, _>>()?;
        if let Some(path) = config["clientConnection"]["kubeconfig"].as_str().filter(|path| !path.is_empty()) {
            self.kubeconfig = Some(path.into());
        }
        self.configure_election(&config["leaderElection"])?;
        let seconds = |field: &str, wait: &mut Duration| match config[field].as_u64() {
            Some(0) => Err(format!("{field}: Invalid value: 0: must be greater than 0")),
            Some(seconds) => {
                *wait = Duration::from_secs(seconds);
                Ok(())
            }
            None => Ok(()),
        };
        seconds("podInitialBackoffSeconds", &mut self.first_backoff)?;
        seconds("podMaxBackoffSeconds", &mut self.longest_backoff)?;
        let profiles = config.items("/profiles");
        if !profiles.is_empty() {
            self.profiles = profiles.iter().map(profile).collect::<Result<_, _>>()?;
        }
        let managed = config.items("/extenders").iter().flat_map(|extender| extender.items("/managedResources"));
        let ignored = managed.filter(|resource| resource.flag("/ignoredByScheduler"));
        let percentage = |config: &Value| number(config, "percentageOfNodesToScore", 100);
        for (at, profile) in self.profiles.iter_mut().enumerate() {
            profile.ignored_resources.extend(ignored.clone().map(|resource| resource.text("/name").to_owned()));
            // 0 leaves the choice to the scheduler, which scores all nodes.
            let percentage = percentage(&config["profiles"][at])?.or(percentage(config)?);
            profile.percentage_to_score = percentage.filter(|percentage| *percentage > 0).unwrap_or(100);
        }
        let mut names: Vec<&str> = self.profiles.iter().map(|profile| profile.name.as_str()).collect();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!("profiles: Duplicate value: {:?}", pair[0])),
            None => Ok(()),
        }
    }
}

fn profile(config: &Value) -> Result<Profile, String> {
    let mut profile = Profile::default();
    if !config.text("/schedulerName").is_empty() {
        profile.name = config.text("/schedulerName").to_owned();
    }
    let plugins = &config["plugins"];
    for point in ["multiPoint", "preFilter", "filter", "postFilter", "preScore", "score"] {
        let scores = matches!(point, "multiPoint" | "preScore" | "score");
        let filters = |plugin: Plugin| match point {
            "preFilter" | "filter" => plugin != Plugin::DefaultPreemption,
            "postFilter" => plugin == Plugin::DefaultPreemption,
            _ => point == "multiPoint",
        };
        for plugin in plugins[point].items("/disabled") {
            let all = plugin["name"] == "*";
            for own in Plugin::ALL.into_iter().filter(|own| all || plugin["name"] == own.to_string()) {
                if filters(own) {
                    profile.rules.remove(own);
                }
                if let Some(weight) = profile.weights.of(own).filter(|_| scores) {
                    *weight = 0;
                }
            }
        }
        for plugin in plugins[point].items("/enabled") {
            let name = plugin.text("/name");
            let Some(own) = Plugin::ALL.into_iter().find(|own| own.to_string() == name) else {
                return Err(format!("initializing profiles: {name} does not exist"));
            };
            if filters(own) {
                profile.rules.insert(own);
            }
            if let Some(weight) = profile.weights.of(own).filter(|_| scores) {
                *weight = plugin.int("/weight").filter(|weight| *weight != 0).unwrap_or(1);
            }
        }
    }
    check_fixed_points(plugins, &profile)?;
    for plugin in config.items("/pluginConfig") {
        configure(&mut profile, plugin.text("/name"), &plugin["args"])?;
    }
    Ok(profile)
}

/// The other extension points cannot be changed: no plugin can be added, and the ones that work there must stay.
fn check_fixed_points(plugins: &Value, profile: &Profile) -> Result<(), String> {
    for (point, set) in plugins.as_object().into_iter().flatten() {
        let enabled = |name: &str| set.items("/enabled").iter().any(|plugin| plugin["name"] == name);
        for name in set.items("/enabled").iter().map(|plugin| plugin.text("/name")) {
            if !Plugin::ALL.iter().any(|own| own.to_string() == name) {
                return Err(format!("initializing profiles: {name} does not exist"));
            }
        }
        let needed = match point.as_str() {
            "preEnqueue" => "SchedulingGates",
            "queueSort" => "PrioritySort",
            "reserve" | "preBind" if profile.rules.contains(Plugin::VolumeBinding) => "VolumeBinding",
            "bind" => "DefaultBinder",
            _ => continue,
        };
        let disables = |plugin: &Value| plugin["name"] == "*" || plugin["name"] == needed;
        if set.items("/disabled").iter().any(disables) && !enabled(needed) {
            return Err(format!("plugins.{point}: disabling {needed} is not supported"));
        }
    }
    Ok(())
}

fn configure(profile: &mut Profile, plugin: &str, args: &Value) -> Result<(), String> {
    match plugin {
        "NodeResourcesFit" => {
            let ignored = args.items("/ignoredResources").iter().chain(args.items("/ignoredResourceGroups"));
            profile.ignored_resources = ignored.filter_map(|name| name.as_str().map(str::to_owned)).collect();
            if args["scoringStrategy"].is_object() {
                profile.strategy = strategy(&args["scoringStrategy"])?;
            }
        }
        "InterPodAffinity" => {
            if let Some(weight) = args.int("/hardPodAffinityWeight") {
                profile.needed_weight = weight;
            }
            profile.ignores_preferences_of_others = args.flag("/ignorePreferredTermsOfExistingPods");
        }
        "PodTopologySpread" => {
            let constraints = args.items("/defaultConstraints");
            if args["defaultingType"] == "List" || !constraints.is_empty() {
                profile.is_spread_stock = false;
                profile.spread = constraints.iter().map(|one| Constraint::read(one, &Labels::NONE)).collect();
            }
        }
        "NodeAffinity" => {
            let added = &args["addedAffinity"];
            profile.nodes = NodeSelector::read(&added["requiredDuringSchedulingIgnoredDuringExecution"]);
            let liked = added.items("/preferredDuringSchedulingIgnoredDuringExecution").iter();
            profile.liked =
                liked.filter_map(|one| Some((one.int("/weight")?, NodeTerm::read(&one["preference"])?))).collect();
        }
        "DefaultPreemption" => {
            let (percentage, least) = profile.preemption_candidates;
            profile.preemption_candidates = (
                number(args, "minCandidateNodesPercentage", 100)?.unwrap_or(percentage),
                number(args, "minCandidateNodesAbsolute", NUMBER_MAX)?.unwrap_or(least),
            );
            if profile.preemption_candidates == (0, 0) {
                return Err("minCandidateNodesPercentage and minCandidateNodesAbsolute cannot both be 0".into());
            }
        }
        "VolumeBinding" => {
            if !args.items("/shape").is_empty() {
                return Err("VolumeBinding: shape is not supported: nodes are not scored by storage capacity".into());
            }
            if let Some(seconds) = number(args, "bindTimeoutSeconds", NUMBER_MAX)? {
                // The writes themselves need some time.
                profile.bind_timeout = Duration::from_secs(seconds.max(1) as u64);
            }
        }
        "NodeResourcesBalancedAllocation" => {
            let resources = args.items("/resources");
            if !resources.is_empty() {
                profile.balanced = resources.iter().map(|resource| resource.text("/name").to_owned()).collect();
            }
        }
        // Its timeouts limit work that is never done: pods with resource claims stay pending.
        "DynamicResources" => {}
        name => return Err(format!("pluginConfig: {name:?} takes no arguments")),
    }
    Ok(())
}

const NUMBER_MAX: usize = i32::MAX as usize;

fn number(config: &Value, field: &str, max: usize) -> Result<Option<usize>, String> {
    let value = &config[field];
    match value.as_u64().and_then(|number| usize::try_from(number).ok()) {
        Some(number) if number <= max => Ok(Some(number)),
        _ if value.is_null() => Ok(None),
        _ => Err(format!("{field}: Invalid value: {value}: must be a whole number from 0 to {max}")),
    }
}

fn strategy(config: &Value) -> Result<Strategy, String> {
    let shape = match config.text("/type") {
        "" | "LeastAllocated" => Shape::Least,
        "MostAllocated" => Shape::Most,
        "RequestedToCapacityRatio" => {
            let points = config.items("/requestedToCapacityRatio/shape").iter();
            let points: Option<Vec<_>> =
                points.map(|point| Some((point.int("/utilization")?, point.int("/score")? * 10))).collect();
            Shape::Points(
                points.filter(|points| !points.is_empty()).ok_or("requestedToCapacityRatio: shape is needed")?,
            )
        }
        other => return Err(format!("scoringStrategy.type: Unsupported value: {other:?}")),
    };
    let resources = config.items("/resources").iter();
    let resources: Vec<(String, i64)> =
        resources.map(|one| (one.text("/name").to_owned(), one.int("/weight").unwrap_or(1).max(1))).collect();
    Ok(Strategy { shape, resources: if resources.is_empty() { Strategy::default().resources } else { resources } })
}

/// All rules but these.
#[cfg(test)]
fn without(plugins: &[Plugin]) -> crate::plugin::PluginSet {
    Plugin::ALL.into_iter().filter(|plugin| !plugins.contains(plugin)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(profiles: Value) -> Result<Options, String> {
        let mut options = Options::default();
        let config = json!({
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "podMaxBackoffSeconds": 30,
            "leaderElection": {"leaderElect": false},
            "profiles": profiles,
        });
        options.configure(&config).map(|()| options)
    }

    #[test]
    fn profiles_choose_rules_and_weights() {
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
        assert_eq!(packing.strategy, Strategy { shape: Shape::Most, resources: vec![("cpu".into(), 3)] });
    }

    #[test]
    fn faults_are_named() {
        let fault = |profiles: Value| configured(profiles).err().unwrap();
        let twice = json!([{"schedulerName": "a"}, {"schedulerName": "a"}]);
        assert_eq!(fault(twice), "profiles: Duplicate value: \"a\"");
        let unknown = json!([{"plugins": {"filter": {"enabled": [{"name": "Mine"}]}}}]);
        assert_eq!(fault(unknown), "initializing profiles: Mine does not exist");
        let with_args = |name: &str, args: Value| json!([{"pluginConfig": [{"name": name, "args": args}]}]);
        for (profiles, named) in [
            (json!([{"plugins": {"permit": {"enabled": [{"name": "Coscheduling"}]}}}]), "Coscheduling"),
            (json!([{"plugins": {"bind": {"disabled": [{"name": "*"}]}}}]), "DefaultBinder"),
            (json!([{"plugins": {"score": {"disable": []}}}]), "profiles[0].plugins.score.disable"),
            (json!([{"percentageOfNodesToScore": 101}]), "percentageOfNodesToScore"),
            (with_args("VolumeBinding", json!({"shape": [{"utilization": 0, "score": 0}]})), "shape"),
            (with_args("VolumeBinding", json!({"bindTimeoutSeconds": "1m"})), "bindTimeoutSeconds"),
            (with_args("NodeResourcesFit", json!({"scoringStrategy": {"typ": ""}})), "args.scoringStrategy.typ"),
        ] {
            let fault = fault(profiles);
            assert!(fault.contains(named), "{fault}");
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
    fn flags_choose_the_lease() {
        let read = |line: &str| Options::from_flags(&Flags::read(FLAGS, line.split(' ').map(str::to_owned)).unwrap());
        let options = read("--leader-elect-resource-name=second --leader-elect-lease-duration=1m").unwrap();
        assert_eq!((options.lease.name.as_str(), options.lease_timings.lease_duration().as_secs()), ("second", 60));
        for flag in ["--leader-elect-renew-deadline=20s", "--leader-elect-retry-period=soon"] {
            let fault = read(flag).err().unwrap().to_string();
            assert!(fault.contains(flag.split_once('=').unwrap().0), "{fault}");
        }
    }
}
