//! From a pod to its node.

use std::{borrow::Cow, collections::HashMap, sync::Arc};

use api_client::Key;

use crate::{
    cluster::{Cluster, Slot},
    counts::Counts,
    node_scores::BEST,
    plugin::Plugin,
    pod::{Needs, Pod},
    pod_affinity,
    pod_volumes::{Bindings, PodVolumes},
    preempt::{Budget, Victims, make_room, objection},
    profile::Profile,
    rules::Rules,
    sheet::Sheet,
    spread::{self, Constraint},
    storage::Storage,
    unfit::Unfit,
    workloads::Workloads,
};

/// Sheets that are kept. One takes some 30 bytes a node.
const SHEETS_MAX: usize = 64;

#[derive(Default)]
pub struct Decider {
    pub cluster: Cluster,
    pub workloads: Workloads,
    pub budgets: HashMap<Key, Budget>,
    pub storage: Storage,
    /// Pods for which room is made, and on which node.
    pub nominated: HashMap<Key, (String, Arc<Pod>)>,
    sheets: HashMap<(usize, Arc<Needs>), (Sheet, u64)>,
    counts: Counts,
    /// Counts decisions.
    turn: u64,
    /// Where the search for nodes starts, so that all get their turn if it stops early.
    next_slot: Slot,
}

/// No node, but maybe room after a while.
#[derive(Debug)]
pub struct Failure {
    pub unfit: Unfit,
    pub victims: Option<Victims>,
    /// Whether room that is being made for the pod stays its own.
    pub keeps_nomination: bool,
}

impl From<Unfit> for Failure {
    fn from(unfit: Unfit) -> Self {
        Self { unfit, victims: None, keeps_nomination: false }
    }
}

impl Decider {
    /// The best node for the pod, which `number` among the profiles looks after.
    pub fn decide(&mut self, pod: &Pod, number: usize, profile: &Profile) -> Result<Slot, Failure> {
        let mut best = (i64::MIN, 0);
        self.rank(pod, number, profile, |slot, score| {
            if score > best.0 {
                best = (score, slot);
            }
        })?;
        Ok(best.1)
    }

    /// Tells of each node that will do, and how well. A node that is alone, or has room made for the pod, has score 0.
    pub fn rank(
        &mut self,
        pod: &Pod,
        number: usize,
        profile: &Profile,
        each: impl FnMut(Slot, i64),
    ) -> Result<(), Failure> {
        self.turn += 1;
        if self.cluster.len() == 0 {
            return Err(Unfit::default().into());
        }
        if pod.has_resource_claims {
            let reason = "the pod has spec.resourceClaims, and dynamic resource allocation is not supported";
            let mut unfit = Unfit::everywhere(self.cluster.len(), Plugin::DynamicResources, reason);
            unfit.afterwards.clear();
            return Err(unfit.into());
        }
        if pod.needs.names.as_ref().is_some_and(Vec::is_empty) {
            let unfit = Unfit::everywhere(self.cluster.len(), Plugin::NodeAffinity, "pod affinity terms conflict");
            return Err(unfit.into());
        }
        let key = (number, pod.needs.clone());
        let (mut sheet, _) = self.sheets.remove(&key).unwrap_or_else(|| (Sheet::new(pod.needs.clone()), 0));
        sheet.update(&self.cluster, profile);
        let chosen = self.judge(pod, &sheet, profile, each);
        // Who names a node is alone with its needs.
        if pod.needs.names.is_none() {
            if self.sheets.len() >= SHEETS_MAX {
                let oldest = self.sheets.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| key.clone());
                oldest.map(|oldest| self.sheets.remove(&oldest));
            }
            self.sheets.insert(key, (sheet, self.turn));
        }
        chosen
    }

    fn judge(
        &mut self,
        pod: &Pod,
        sheet: &Sheet,
        profile: &Profile,
        mut each: impl FnMut(Slot, i64),
    ) -> Result<(), Failure> {
        let constraints = self.constraints(pod, profile);
        let Self { cluster, counts, nominated, storage, .. } = self;
        let volumes = PodVolumes::read(pod, cluster, storage)
            .map_err(|(by, reason)| Unfit::everywhere(cluster.len(), by, reason))?;
        let rules =
            Rules::new(profile, pod, cluster, sheet, &constraints, volumes, counts).expecting(nominated.values());
        if let Some(slot) = cluster.slot(&pod.nominated)
            && rules.fits(slot)
        {
            each(slot, 0);
            return Ok(());
        }
        // Equal nodes take turns.
        let count = cluster.nodes().len();
        let first = self.next_slot % count;
        let enough = profile.nodes_to_score(cluster.len());
        let fitting: Vec<Slot> = (first..count).chain(0..first).filter(|slot| rules.fits(*slot)).take(enough).collect();
        self.next_slot = fitting.get(enough - 1).unwrap_or(&first) + 1;
        match fitting[..] {
            [] => return Err(explain(&rules, &self.budgets, first)),
            [slot] => {
                each(slot, 0);
                return Ok(());
            }
            _ => {}
        }

        let weights = &profile.weights;
        let wants_labels = pod.spread.is_some() || !profile.is_spread_stock;
        let spread = if weights.spread == 0 {
            Vec::new()
        } else {
            spread::scores(pod, &constraints, wants_labels, &fitting, cluster, sheet, counts)
        };
        let has_preferences = pod.affinity.as_ref().is_some_and(|own| !own.liked.is_empty());
        let pods = if weights.pods == 0 || profile.ignores_preferences_of_others && !has_preferences {
            Vec::new()
        } else {
            pod_affinity::scores(pod, profile.needed_weight, &fitting, cluster, counts)
        };
        let taints_most = fitting.iter().map(|slot| sheet.taints(*slot)).max().unwrap_or(0);
        let liking_most = fitting.iter().map(|slot| sheet.liking(*slot)).max().unwrap_or(0);
        let share = |score: i64, most: i64| if most == 0 { 0 } else { BEST * score / most };
        for (place, slot) in fitting.iter().enumerate() {
            let score = sheet.own(*slot)
                + (BEST - share(sheet.taints(*slot), taints_most)) * weights.taints
                + share(sheet.liking(*slot), liking_most) * weights.nodes
                + spread.get(place).map_or(0, |score| score * weights.spread)
                + pods.get(place).map_or(0, |score| score * weights.pods);
            each(*slot, score);
        }
        Ok(())
    }

    /// What has to be written about the pod's volumes before it goes to this node. They count as taken from now on.
    pub fn take_volumes(&mut self, pod: &Pod, slot: Slot) -> Bindings {
        let volumes = PodVolumes::read(pod, &self.cluster, &self.storage).ok().flatten();
        let bindings = volumes.and_then(|volumes| volumes.bindings(slot).ok()).unwrap_or_default();
        self.storage.assume(&bindings);
        bindings
    }

    /// How the pod wants to spread, or how pods do that say nothing.
    fn constraints<'a>(&self, pod: &'a Pod, profile: &Profile) -> Cow<'a, [Constraint]> {
        if let Some(own) = &pod.spread {
            return Cow::Borrowed(own);
        }
        let Some(labels) = (!profile.spread.is_empty()).then(|| self.workloads.like(pod)).flatten() else {
            return Cow::Borrowed(&[]);
        };
        Cow::Owned(profile.spread.iter().map(|constraint| constraint.among(&labels)).collect())
    }
}

fn explain(rules: &Rules<'_>, budgets: &HashMap<Key, Budget>, turn: usize) -> Failure {
    let (cluster, needs) = (rules.cluster, &rules.pod.needs);
    let mut unfit = Unfit::new(cluster.len());
    let mut rejected = Vec::new();
    for (slot, node) in cluster.nodes().iter().enumerate().filter(|(_, node)| node.object.is_some()) {
        if needs.names.as_ref().is_some_and(|names| !names.contains(&node.name)) {
            unfit.by.insert(Plugin::NodeAffinity);
            unfit.count_reason("node(s) didn't satisfy plugin(s) [NodeAffinity]", 1);
            rejected.push((slot, true));
        } else if let Some(rejection) = rules.reject(slot) {
            unfit.count(&rejection);
            rejected.push((slot, rejection.is_final));
        }
    }
    let budgets: Vec<&Budget> = budgets.values().collect();
    let objection = objection(rules, &rejected);
    let room = match objection {
        _ if !rules.profile.rules.contains(Plugin::DefaultPreemption) => Err(String::new()),
        Some(text) => Err(text.to_owned()),
        None => make_room(rules, &budgets, &rejected, turn),
    };
    let victims = match room {
        Ok(victims) => Some(victims),
        Err(text) if text.is_empty() => {
            unfit.afterwards = "no new claims to deallocate".into();
            None
        }
        Err(text) => {
            unfit.afterwards = format!("no new claims to deallocate, preemption: {text}");
            None
        }
    };
    Failure { unfit, victims, keeps_nomination: objection.is_some() }
}

#[cfg(test)]
mod tests {
    use schema::ObjectExt;
    use serde_json::{Value, json};

    use super::*;

    fn decider(nodes: &[Value]) -> Decider {
        let mut decider = Decider::default();
        for node in nodes {
            decider.cluster.set_node(Arc::new(node.clone()));
        }
        decider
    }

    fn node(name: &str, cpu: &str, taints: Value) -> Value {
        let allocatable = json!({"cpu": cpu, "memory": "8Gi", "pods": "110"});
        json!({
            "metadata": {"name": name, "labels": {"name": name}},
            "spec": {"taints": taints},
            "status": {"allocatable": allocatable},
        })
    }

    fn pod(name: &str, cpu: &str, spec: Value) -> Pod {
        let metadata = json!({"name": name, "namespace": "a", "uid": name, "labels": {"app": "web"}});
        let mut pod = json!({"metadata": metadata, "spec": spec});
        pod["spec"]["containers"] = json!([{"resources": {"requests": {"cpu": cpu}}}]);
        assert_eq!(pod.name(), name);
        Pod::read(&pod)
    }

    #[test]
    fn like_pods_spread_until_the_nodes_are_full() {
        let mut decider = decider(&[node("a", "2", json!([])), node("b", "2", json!([]))]);
        let profile = Profile::default();
        let mut placed = [0, 0];
        for number in 0..4 {
            let pod = pod(&number.to_string(), "1", json!({}));
            let slot = decider.decide(&pod, 0, &profile).unwrap();
            placed[slot] += 1;
            let name = decider.cluster.nodes()[slot].name.clone();
            decider.cluster.place(Arc::new(pod), &name);
            assert!(placed[0] - placed[1] <= 1 && placed[1] - placed[0] <= 1);
        }
        let unfit = decider.decide(&pod("x", "1", json!({})), 0, &profile).err().unwrap().unfit;
        assert_eq!(
            unfit.message(),
            "0/2 nodes are available: 2 Insufficient cpu. no new claims to deallocate, preemption: \
             0/2 nodes are available: 2 No preemption victims found for incoming pod."
        );
    }

    #[test]
    fn taints_and_wishes_choose_among_nodes() {
        let hard = json!([{"key": "gpu", "effect": "NoSchedule"}]);
        let soft = json!([{"key": "old", "effect": "PreferNoSchedule"}]);
        let mut decider = decider(&[node("hard", "9", hard), node("soft", "9", soft), node("plain", "4", json!([]))]);
        let profile = Profile::default();
        let name_of = |decider: &Decider, slot: Slot| decider.cluster.nodes()[slot].name.clone();

        let slot = decider.decide(&pod("x", "1", json!({})), 0, &profile).unwrap();
        assert_eq!(name_of(&decider, slot), "plain");
        let term = json!({"matchExpressions": [{"key": "name", "operator": "In", "values": ["hard"]}]});
        let liked = json!([{"weight": 5, "preference": term}]);
        let spec = json!({
            "tolerations": [{"operator": "Exists"}],
            "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": liked}},
        });
        let slot = decider.decide(&pod("y", "1", spec), 0, &profile).unwrap();
        assert_eq!(name_of(&decider, slot), "hard");

        let slot = decider.decide(&pod("z", "5", json!({})), 0, &profile).unwrap();
        assert_eq!(name_of(&decider, slot), "soft");
        let unfit = decider.decide(&pod("z", "10", json!({})), 0, &profile).err().unwrap().unfit;
        assert!(
            unfit
                .message()
                .ends_with("preemption: 0/3 nodes are available: 3 Preemption is not helpful for scheduling."),
            "{}",
            unfit.message()
        );
    }

    #[test]
    fn a_percentage_limits_the_nodes_that_are_scored_and_all_get_their_turn() {
        let nodes: Vec<_> = (0..400).map(|number| node(&number.to_string(), "2", json!([]))).collect();
        let mut decider = decider(&nodes);
        let profile = Profile { percentage_to_score: 50, ..Profile::default() };
        let mut scored = Vec::new();
        for _ in 0..2 {
            decider.rank(&pod("x", "1", json!({})), 0, &profile, |slot, _| scored.push(slot)).unwrap();
        }
        assert_eq!(scored, (0..400).collect::<Vec<_>>());
    }

    fn zoned(name: &str, zone: &str) -> Value {
        let mut node = node(name, "8", json!([]));
        node["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": zone, "kubernetes.io/hostname": name});
        node
    }

    /// Decides, places, and names the node.
    fn run(decider: &mut Decider, pod: Pod) -> Result<String, String> {
        match decider.decide(&pod, 0, &Profile::default()) {
            Ok(slot) => {
                let name = decider.cluster.nodes()[slot].name.clone();
                decider.cluster.place(Arc::new(pod), &name);
                Ok(name)
            }
            Err(failure) => Err(failure.unfit.message()),
        }
    }

    #[test]
    fn pods_spread_over_zones_as_they_ask() {
        let mut decider =
            decider(&[zoned("a1", "a"), zoned("a2", "a"), zoned("b1", "b"), node("none", "8", json!([]))]);
        let spread = json!([{
            "maxSkew": 1,
            "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}},
        }]);
        let mut zones = [0, 0];
        for number in 0..6 {
            let name = run(&mut decider, pod(&number.to_string(), "1", json!({"topologySpreadConstraints": spread})));
            zones[usize::from(name.unwrap().starts_with('b'))] += 1;
            assert!(zones[0] - zones[1] <= 1 && zones[1] - zones[0] <= 1, "{zones:?}");
        }
        // Zone b is full: a must not run ahead by more than one.
        let mut filler = pod("filler", "5", json!({}));
        filler.key.namespace = "other".into();
        decider.cluster.place(Arc::new(filler), "b1");
        let small = |name: &str| pod(name, "1", json!({"topologySpreadConstraints": spread}));
        assert!(run(&mut decider, small("x")).unwrap().starts_with('a'));
        let error = run(&mut decider, small("y")).unwrap_err();
        let expected = "0/4 nodes are available: 1 Insufficient cpu, 1 node(s) didn't match pod topology spread constraints \
                        (missing required label), 2 node(s) didn't match pod topology spread constraints. ";
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn pods_come_near_those_they_like_and_far_from_those_they_do_not() {
        let mut decider = decider(&[zoned("a1", "a"), zoned("a2", "a"), zoned("b1", "b")]);
        let term = |key: &str| {
            let terms = json!([{"topologyKey": key, "labelSelector": {"matchLabels": {"app": "web"}}}]);
            json!({"requiredDuringSchedulingIgnoredDuringExecution": terms})
        };
        let together = json!({"affinity": {"podAffinity": term("topology.kubernetes.io/zone")}});
        let apart = json!({"affinity": {"podAntiAffinity": term("kubernetes.io/hostname")}});
        // The first may go anywhere; it stays alone on its host.
        let first = run(&mut decider, pod("1", "1", apart.clone())).unwrap();
        let second = run(&mut decider, pod("2", "1", together.clone()));
        if first == "b1" {
            assert_eq!(
                second.unwrap_err(),
                "0/3 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules, 2 node(s) didn't match \
                 pod affinity rules. no new claims to deallocate, preemption: 0/3 nodes are available: 1 No preemption \
                 victims found for incoming pod, 2 Preemption is not helpful for scheduling."
            );
        } else {
            let second = second.unwrap();
            assert!(second.starts_with('a') && second != first);
            assert_eq!(run(&mut decider, pod("3", "1", apart.clone())).unwrap(), "b1");
            let error = run(&mut decider, pod("4", "1", apart)).unwrap_err();
            assert!(error.contains("3 node(s) didn't match pod anti-affinity rules"), "{error}");
        }
    }

    #[test]
    fn important_pods_take_the_place_of_the_least_important() {
        let mut decider = decider(&[node("a", "2", json!([])), node("b", "2", json!([]))]);
        let placed = |name: &str, priority: i64| Arc::new(pod(name, "1", json!({"priority": priority})));
        for (name, priority, node) in [("a1", 5, "a"), ("a2", 1, "a"), ("b1", 3, "b"), ("b2", 2, "b")] {
            decider.cluster.place(placed(name, priority), node);
        }
        let profile = Profile::default();
        let victims = |decider: &mut Decider, pod: &Pod| {
            let failure = decider.decide(pod, 0, &profile).err().unwrap();
            failure.victims.map(|victims| victims.pods.iter().map(|pod| pod.key.name.clone()).collect::<Vec<_>>())
        };
        assert_eq!(victims(&mut decider, &placed("x", 9)), Some(vec!["a2".to_owned()]));
        assert_eq!(victims(&mut decider, &placed("x", 1)), None);

        // A budget makes the next one the better choice.
        let budget = json!({
            "metadata": {"name": "x", "namespace": "a"},
            "spec": {"selector": {"matchLabels": {"app": "web"}}},
            "status": {"disruptionsAllowed": 0, "disruptedPods": {"b2": "2026-01-01T00:00:00Z"}},
        });
        decider.budgets.insert(Key::new("a", "x"), Budget::read(&budget));
        assert_eq!(victims(&mut decider, &placed("x", 9)), Some(vec!["b2".to_owned()]));

        // Room that is made for one pod is not given to a lesser one.
        decider.cluster.remove(&Key::new("a", "a2"));
        decider.nominated.insert(Key::new("a", "x"), ("a".into(), placed("x", 9)));
        assert!(decider.decide(&placed("y", 4), 0, &profile).is_err());
        assert!(decider.decide(&placed("z", 10), 0, &profile).is_ok());
    }
}
