//! One entry of `profiles`: the enabled plugins and their arguments.

use std::time::Duration;

use api_types::{
    Json, Labels,
    core::{NodeAffinity, NodeSelector},
    rules::ParsedNodeSelector,
};
use schema::ObjectExt;
use serde_json::Value;

use super::{InvalidConfig, fields::number};
use crate::framework::{Plugin, Profile, ScoringStrategy, Shape, SpreadConstraint};

const INT32_MAX: usize = i32::MAX as usize;

pub fn parse(config: &Value) -> Result<Profile, InvalidConfig> {
    let mut profile = Profile::default();
    if !config.text("/schedulerName").is_empty() {
        profile.name = config.text("/schedulerName").to_owned();
    }
    let plugins = &config["plugins"];
    // As upstream, `preFilter` and `preScore` do not decide whether a plugin filters or scores, nor with which weight.
    for point in ["multiPoint", "filter", "postFilter", "score"] {
        let affects_scores = matches!(point, "multiPoint" | "score");
        let affects_filter = |plugin: Plugin| match point {
            "filter" => plugin != Plugin::DefaultPreemption,
            "postFilter" => plugin == Plugin::DefaultPreemption,
            _ => point == "multiPoint",
        };
        for plugin in Plugin::ALL.iter().copied().filter(|plugin| disables(&plugins[point], *plugin)) {
            if affects_filter(plugin) {
                profile.rules.remove(plugin);
            }
            if affects_scores {
                profile.weights.set(plugin, 0);
            }
        }
        for entry in plugins[point].items("/enabled") {
            let plugin = plugin_of(entry)?;
            if affects_filter(plugin) {
                profile.rules.insert(plugin);
            }
            if affects_scores {
                profile.weights.set(plugin, entry.int("/weight").filter(|weight| *weight != 0).unwrap_or(1));
            }
        }
    }
    check_fixed_extension_points(plugins, &profile)?;
    for entry in config.items("/pluginConfig") {
        apply_arguments(&mut profile, entry.text("/name"), &entry["args"])?;
    }
    Ok(profile)
}

fn plugin_of(entry: &Value) -> Result<Plugin, InvalidConfig> {
    let name = entry.text("/name");
    Plugin::from_name(name).ok_or_else(|| InvalidConfig::UnknownPlugin(name.into()))
}

fn disables(plugin_set: &Value, plugin: Plugin) -> bool {
    plugin_set.items("/disabled").iter().any(|entry| entry["name"] == "*" || entry["name"] == plugin.name())
}

/// The other extension points cannot be changed: no plugin can be added, and the one that runs there must stay.
fn check_fixed_extension_points(plugins: &Value, profile: &Profile) -> Result<(), InvalidConfig> {
    for (point, plugin_set) in plugins.as_object().into_iter().flatten() {
        let enabled = plugin_set.items("/enabled").iter().map(plugin_of).collect::<Result<Vec<_>, _>>()?;
        let plugin = match point.as_str() {
            "preEnqueue" => Plugin::SchedulingGates,
            "queueSort" => Plugin::PrioritySort,
            "reserve" | "preBind" if profile.is_enabled(Plugin::VolumeBinding) => Plugin::VolumeBinding,
            "bind" => Plugin::DefaultBinder,
            _ => continue,
        };
        if disables(plugin_set, plugin) && !enabled.contains(&plugin) {
            return Err(InvalidConfig::RequiredPlugin { point: point.clone(), plugin });
        }
    }
    Ok(())
}

fn apply_arguments(profile: &mut Profile, plugin: &str, args: &Value) -> Result<(), InvalidConfig> {
    match Plugin::from_name(plugin) {
        Some(Plugin::NodeResourcesFit) => {
            let ignored = args.items("/ignoredResources").iter().chain(args.items("/ignoredResourceGroups"));
            profile.ignored_resources = ignored.filter_map(|name| name.as_str().map(str::to_owned)).collect();
            if args["scoringStrategy"].is_object() {
                profile.strategy = scoring_strategy(&args["scoringStrategy"])?;
            }
        }
        Some(Plugin::InterPodAffinity) => {
            if let Some(weight) = args.int("/hardPodAffinityWeight") {
                profile.needed_weight = weight;
            }
            profile.ignores_preferences_of_others = args.flag("/ignorePreferredTermsOfExistingPods");
        }
        Some(Plugin::PodTopologySpread) => {
            let constraints: api_types::List<_> = decode(args, "defaultConstraints")?;
            if args["defaultingType"] == "List" || !constraints.is_empty() {
                profile.is_spread_stock = false;
                profile.spread = constraints.iter().map(|own| SpreadConstraint::new(own, &Labels::new())).collect();
            }
        }
        Some(Plugin::NodeAffinity) => {
            let added: NodeAffinity = decode(args, "addedAffinity")?;
            let required = added.required_during_scheduling_ignored_during_execution.as_deref();
            profile.nodes = required.map(ParsedNodeSelector::lazy);
            let preferred = added.preferred_during_scheduling_ignored_during_execution.iter().map(|term| {
                let selector =
                    NodeSelector { node_selector_terms: [term.preference.clone()].into(), ..NodeSelector::default() };
                (term.weight.into(), ParsedNodeSelector::lazy(&selector))
            });
            profile.liked = preferred.collect();
        }
        Some(Plugin::DefaultPreemption) => {
            let (percentage, absolute) = profile.preemption_candidates;
            profile.preemption_candidates = (
                number(args, "minCandidateNodesPercentage", 100)?.unwrap_or(percentage),
                number(args, "minCandidateNodesAbsolute", INT32_MAX)?.unwrap_or(absolute),
            );
            if profile.preemption_candidates == (0, 0) {
                return Err(InvalidConfig::NoPreemptionCandidates);
            }
        }
        Some(Plugin::VolumeBinding) => {
            profile.storage_shape = storage_shape(args.items("/shape"))?;
            if let Some(seconds) = number(args, "bindTimeoutSeconds", INT32_MAX)? {
                // The timeout includes the writes, so it cannot be zero.
                profile.bind_timeout = Duration::from_secs(seconds.max(1) as u64);
            }
        }
        Some(Plugin::NodeResourcesBalancedAllocation) => {
            let resources = args.items("/resources");
            if !resources.is_empty() {
                profile.balanced = resources.iter().map(|resource| resource.text("/name").to_owned()).collect();
            }
        }
        Some(Plugin::DynamicResources) => {
            if !args["filterTimeout"].is_null() {
                tracing::warn!("filterTimeout of DynamicResources has no effect: the limits are fixed");
            }
            if !args["bindingTimeout"].is_null() {
                profile.device_binding_timeout = binding_timeout(&args["bindingTimeout"])?;
            }
        }
        _ => return Err(InvalidConfig::UnexpectedArguments(plugin.into())),
    }
    Ok(())
}

fn storage_shape(config: &[Value]) -> Result<Option<Vec<(i64, i64)>>, InvalidConfig> {
    let mut points: Vec<(i64, i64)> = Vec::new();
    for (index, point) in config.iter().enumerate() {
        let utilization = number(point, "utilization", 100)?.unwrap_or(0) as i64;
        // The file's scores go from 0 to 10.
        let score = number(point, "score", 10)?.unwrap_or(0) as i64 * 10;
        if points.last().is_some_and(|(previous, _)| *previous >= utilization) {
            return Err(InvalidConfig::UnsortedShape { index, utilization });
        }
        points.push((utilization, score));
    }
    Ok(Some(points).filter(|points| !points.is_empty()))
}

fn binding_timeout(config: &Value) -> Result<Duration, InvalidConfig> {
    let timeout = config.as_str().and_then(flags::duration);
    timeout.filter(|timeout| timeout.as_secs() >= 1).ok_or_else(|| InvalidConfig::BindingTimeout(config.clone()))
}

/// Decodes an argument that has a type of the core API.
fn decode<T: Json + Default>(args: &Value, field: &'static str) -> Result<T, InvalidConfig> {
    if args[field].is_null() {
        return Ok(T::default());
    }
    T::from_json(&args[field]).map_err(|source| InvalidConfig::Decode { field, source })
}

fn scoring_strategy(config: &Value) -> Result<ScoringStrategy, InvalidConfig> {
    let shape = match config.text("/type") {
        "" | "LeastAllocated" => Shape::LeastAllocated,
        "MostAllocated" => Shape::MostAllocated,
        "RequestedToCapacityRatio" => {
            // The file's scores go from 0 to 10.
            let point = |point: &Value| Some((point.int("/utilization")?, point.int("/score")? * 10));
            let points: Option<Vec<_>> = config.items("/requestedToCapacityRatio/shape").iter().map(point).collect();
            Shape::RequestedToCapacityRatio(
                points.filter(|points| !points.is_empty()).ok_or(InvalidConfig::MissingShape)?,
            )
        }
        other => return Err(InvalidConfig::UnknownScoringStrategy(other.into())),
    };
    let weighted = |resource: &Value| (resource.text("/name").to_owned(), resource.int("/weight").unwrap_or(1).max(1));
    let resources = match config.items("/resources") {
        [] => ScoringStrategy::default().resources,
        resources => resources.iter().map(weighted).collect(),
    };
    Ok(ScoringStrategy { shape, resources })
}
