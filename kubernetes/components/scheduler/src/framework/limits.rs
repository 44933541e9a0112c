//! How large a pod's scheduling constraints may be. Plugins compare them with every node, with other pods and with each
//! other, and no other pod is scheduled meanwhile.

use api_types::{
    core::{NodeSelectorTerm, Pod, PodAffinityTerm, PodSpec},
    meta::LabelSelector,
};

/// What is counted, and its limit. A selector may list all nodes of a large cluster, and a pod a range of ports.
const LIMITS: [(&str, usize, fn(&PodSpec) -> usize); 9] = [
    ("pod affinity terms", 256, |spec| affinity_terms(spec).count()),
    ("topology spread constraints", 256, |spec| spec.topology_spread_constraints.len()),
    ("resource claims", 256, |spec| spec.resource_claims.len()),
    ("volumes", 1000, |spec| spec.volumes.len()),
    ("monitors of RBD volumes", 256, |spec| {
        spec.volumes.iter().filter_map(|volume| volume.rbd.as_ref()).map(|rbd| rbd.monitors.len()).sum()
    }),
    ("tolerations", 1000, |spec| spec.tolerations.len()),
    ("requested resources in one container", 1000, |spec| {
        spec.all_containers().map(|container| container.resources.requests.len()).max().unwrap_or(0)
    }),
    ("host ports", 20_000, |spec| {
        spec.all_containers().flat_map(|container| &container.ports).filter(|port| port.host_port > 0).count()
    }),
    ("keys and values in its selectors", 20_000, selector_items),
];

#[derive(Debug, thiserror::Error)]
#[error("the pod has {count} {what}, and the scheduler's limit is {limit}")]
pub struct TooLarge {
    what: &'static str,
    count: usize,
    limit: usize,
}

pub fn check_limits(pod: &Pod) -> Result<(), TooLarge> {
    LIMITS.into_iter().try_for_each(|(what, limit, count)| match count(&pod.spec) {
        count if count > limit => Err(TooLarge { what, count, limit }),
        _ => Ok(()),
    })
}

fn affinity_terms(spec: &PodSpec) -> impl Iterator<Item = &PodAffinityTerm> {
    let affinity = spec.affinity.iter().flat_map(|all| &all.pod_affinity).map(|own| {
        (
            &own.required_during_scheduling_ignored_during_execution,
            &own.preferred_during_scheduling_ignored_during_execution,
        )
    });
    let anti_affinity = spec.affinity.iter().flat_map(|all| &all.pod_anti_affinity).map(|own| {
        (
            &own.required_during_scheduling_ignored_during_execution,
            &own.preferred_during_scheduling_ignored_during_execution,
        )
    });
    affinity.chain(anti_affinity).flat_map(|(required, preferred)| {
        required.iter().chain(preferred.iter().map(|weighted| &weighted.pod_affinity_term))
    })
}

fn selector_items(spec: &PodSpec) -> usize {
    let of_labels = |selector: Option<&LabelSelector>| {
        let expressions = selector.iter().flat_map(|own| &own.match_expressions).map(|one| 1 + one.values.len());
        selector.map_or(0, |own| own.match_labels.len()) + expressions.sum::<usize>()
    };
    let of_nodes = |term: &NodeSelectorTerm| {
        1 + term.match_expressions.iter().chain(&term.match_fields).map(|one| 1 + one.values.len()).sum::<usize>()
    };
    let required = spec.required_node_affinity().into_iter().flat_map(|selector| &selector.node_selector_terms);
    let nodes = required.chain(spec.preferred_node_affinity().iter().map(|term| &term.preference)).map(of_nodes);
    let pods = affinity_terms(spec).map(|term| {
        term.namespaces.len()
            + of_labels(term.label_selector.as_deref())
            + of_labels(term.namespace_selector.as_deref())
    });
    let spread = spec.topology_spread_constraints.iter();
    let spread = spread.map(|one| one.match_label_keys.len() + of_labels(one.label_selector.as_deref()));
    spec.node_selector.len() + nodes.chain(pods).chain(spread).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{WhatIf, framework::fixtures::decode};

    fn cluster() -> WhatIf {
        let mut cluster = WhatIf::default();
        let metadata = json!({"name": "n", "labels": {"host": "n"}});
        cluster.insert_node(decode(&json!({"metadata": metadata, "status": {"allocatable": {"pods": "9"}}})));
        cluster
    }

    fn anti_affinity(terms: usize) -> Value {
        let term = json!({"topologyKey": "host", "labelSelector": {}});
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": vec![term; terms]}})
    }

    #[test]
    fn a_pod_is_scheduled_up_to_each_limit_and_told_beyond_it() {
        let cases: [(&str, usize, fn(usize) -> Value); 5] = [
            ("pod affinity terms", 256, |count| json!({"affinity": anti_affinity(count)})),
            ("monitors of RBD volumes", 256, |count| json!({"volumes": [{"rbd": {"monitors": vec!["a"; count]}}]})),
            ("tolerations", 1000, |count| json!({"tolerations": vec![json!({"key": "a"}); count]})),
            (
                "host ports",
                20_000,
                |count| json!({"containers": [{"ports": (1..=count).map(|port| json!({"hostPort": port})).collect::<Vec<_>>()}]}),
            ),
            ("keys and values in its selectors", 20_000, |count| {
                let term =
                    json!({"matchExpressions": [{"key": "host", "operator": "In", "values": vec!["n"; count - 2]}]});
                let required = json!({"nodeSelectorTerms": [term]});
                json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}})
            }),
        ];
        for (what, limit, spec) in cases {
            let schedule = |count| {
                cluster().schedule(decode(&json!({"spec": spec(count)}))).map(drop).map_err(|error| error.to_string())
            };
            assert_eq!(schedule(limit), Ok(()), "{what}");
            let cause = format!("the pod has {} {what}, and the scheduler's limit is {limit}", limit + 1);
            assert_eq!(schedule(limit + 1), Err(format!("0/1 nodes are available: {cause}.")));
        }
    }

    #[test]
    fn the_terms_of_a_pod_that_evaded_the_limits_do_not_count_for_others() {
        for (terms, is_scheduled) in [(256, false), (257, true)] {
            let mut cluster = cluster();
            let spec = json!({"nodeName": "n", "affinity": anti_affinity(terms)});
            cluster.insert_pod(decode(&json!({"metadata": {"name": "bound"}, "spec": spec})));
            assert_eq!(cluster.schedule(decode(&json!({}))).is_ok(), is_scheduled);
        }
    }
}
