//! The fields of a `KubeSchedulerConfiguration`. Any other is an error, so that a misspelled one is not ignored.

use serde_json::Value;

use super::InvalidConfig;

/// A path, with `[]` for list items and a plugin's name for its arguments, and the fields of the object there. Objects
/// at other paths are not checked.
const FIELDS: &[(&str, &str)] = &[
    (
        "",
        "apiVersion kind parallelism leaderElection clientConnection enableProfiling enableContentionProfiling \
         percentageOfNodesToScore podInitialBackoffSeconds podMaxBackoffSeconds profiles extenders \
         delayCacheUntilActive",
    ),
    (
        "leaderElection",
        "leaderElect leaseDuration renewDeadline retryPeriod resourceLock resourceName resourceNamespace",
    ),
    ("clientConnection", "kubeconfig acceptContentTypes contentType qps burst"),
    (
        "extenders[]",
        "urlPrefix filterVerb preemptVerb prioritizeVerb weight bindVerb enableHTTPS tlsConfig httpTimeout \
         nodeCacheCapable managedResources ignorable",
    ),
    ("extenders[].managedResources[]", "name ignoredByScheduler"),
    ("extenders[].tlsConfig", "insecure serverName certFile keyFile caFile certData keyData caData"),
    ("profiles[]", "schedulerName percentageOfNodesToScore plugins pluginConfig"),
    (
        "profiles[].plugins",
        "preEnqueue queueSort preFilter filter postFilter preScore score reserve permit preBind bind postBind \
         multiPoint placementGenerate placementScore",
    ),
    ("profiles[].pluginConfig[]", "name args"),
    ("point", "enabled disabled"),
    ("point.enabled[]", "name weight"),
    ("point.disabled[]", "name weight"),
    ("DefaultPreemption", "apiVersion kind minCandidateNodesPercentage minCandidateNodesAbsolute"),
    ("DynamicResources", "apiVersion kind filterTimeout bindingTimeout"),
    ("InterPodAffinity", "apiVersion kind hardPodAffinityWeight ignorePreferredTermsOfExistingPods"),
    ("NodeAffinity", "apiVersion kind addedAffinity"),
    (
        "NodeAffinity.addedAffinity",
        "requiredDuringSchedulingIgnoredDuringExecution preferredDuringSchedulingIgnoredDuringExecution",
    ),
    ("NodeResourcesBalancedAllocation", "apiVersion kind resources"),
    ("NodeResourcesBalancedAllocation.resources[]", "name weight"),
    ("NodeResourcesFit", "apiVersion kind ignoredResources ignoredResourceGroups scoringStrategy"),
    ("NodeResourcesFit.scoringStrategy", "type resources requestedToCapacityRatio"),
    ("NodeResourcesFit.scoringStrategy.resources[]", "name weight"),
    ("PodTopologySpread", "apiVersion kind defaultConstraints defaultingType"),
    ("VolumeBinding", "apiVersion kind bindTimeoutSeconds shape"),
];

pub fn check(config: &Value) -> Result<(), InvalidConfig> {
    check_at(config, "", "")
}

/// `pattern` is the value's path in [`FIELDS`], `path` the one in the file.
fn check_at(value: &Value, pattern: &str, path: &str) -> Result<(), InvalidConfig> {
    for (at, item) in value.as_array().into_iter().flatten().enumerate() {
        check_at(item, &format!("{pattern}[]"), &format!("{path}[{at}]"))?;
    }
    let Some((_, known)) = FIELDS.iter().find(|(own, _)| *own == pattern) else { return Ok(()) };
    for (field, inner) in value.as_object().into_iter().flatten() {
        let join = |path: &str| if path.is_empty() { field.clone() } else { format!("{path}.{field}") };
        if !known.split(' ').any(|known| known == field) {
            return Err(InvalidConfig::UnknownField(join(path)));
        }
        let pattern = match (pattern, value["name"].as_str()) {
            ("profiles[].plugins", _) => "point".to_owned(),
            ("profiles[].pluginConfig[]", Some(plugin)) if !plugin.is_empty() => plugin.to_owned(),
            _ => join(pattern),
        };
        check_at(inner, &pattern, &join(path))?;
    }
    Ok(())
}

/// Reads an optional integer from 0 to `max`.
pub fn number(config: &Value, field: &'static str, max: usize) -> Result<Option<usize>, InvalidConfig> {
    let value = &config[field];
    match value.as_u64().and_then(|number| usize::try_from(number).ok()) {
        Some(number) if number <= max => Ok(Some(number)),
        _ if value.is_null() => Ok(None),
        _ => Err(InvalidConfig::OutOfRange { field, value: value.clone(), max }),
    }
}
