"""Random clusters, pods and profiles for `compare`.

The objects have the defaults that an API server would fill in, where a scheduler reads them. The names and values come from
small sets, so that selectors match and resources collide. Start times and volume sizes are distinct within a cluster,
because kube-scheduler breaks ties among victims and among volumes at random.

No case has one of the deliberate differences in docs/rudder/differences.md, or a state that no scheduler brings about: two pods with
one host port on a node, or with one ReadWriteOncePod claim.
"""
import random
from typing import Any, Callable

Object = dict[str, Any]
HOST, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
BETA_ZONE = "failure-domain.beta.kubernetes.io/zone"
IMAGES = {"small:1": 30 << 20, "medium:latest": 4 << 30, "example.test:5000/large:latest": 20 << 30}
POD_LABELS = {"app": ["a", "b", "c"], "tier": ["x", "y"]}
REQUIRED, PREFERRED = "requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution"


class Dice(random.Random):
    def one(self, *choices: Any) -> Any:
        return self.choice(choices)

    def chance(self, percent: int) -> bool:
        return self.random() * 100 < percent

    def maybe(self, percent: int, make: Callable[[], Any]) -> Any:
        return make() if self.chance(percent) else None

    def some(self, percent: int, make: Callable[[], Any], most: int = 2) -> Any:
        return self.maybe(percent, lambda: [make() for _ in range(self.randint(1, most))])

    def subset(self, values: list[Any]) -> list[Any]:
        return self.sample(values, self.randint(1, min(2, len(values))))


def pruned(value: Any) -> Any:
    """Drops the fields that are None."""
    if isinstance(value, dict):
        return {key: pruned(field) for key, field in value.items() if field is not None}
    return [pruned(item) for item in value] if isinstance(value, list) else value


def random_profile(dice: Dice) -> Object:
    resources = [{"name": name, "weight": dice.randint(1, 5)}
                 for name in dice.subset(["cpu", "memory", "ephemeral-storage", "example.com/gpu"])]
    strategy = {"type": dice.one("LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"), "resources": resources}
    if strategy["type"] == "RequestedToCapacityRatio":
        shape = [{"utilization": at, "score": dice.randint(0, 10)} for at in sorted(dice.sample(range(101), 3))]
        strategy["requestedToCapacityRatio"] = {"shape": shape}
    constraints = [{"maxSkew": dice.randint(1, 2), "topologyKey": key, "whenUnsatisfiable": dice.one("DoNotSchedule", "ScheduleAnyway")}
                   for key in dice.subset([HOST, ZONE])]
    preference = {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}
    arguments = {
        "NodeResourcesFit": {"scoringStrategy": strategy, "ignoredResources": dice.maybe(20, lambda: ["example.com/gpu"])},
        "PodTopologySpread": {"defaultingType": "List", "defaultConstraints": constraints},
        "InterPodAffinity": {"hardPodAffinityWeight": dice.one(0, 1, 50), "ignorePreferredTermsOfExistingPods": dice.chance(50)},
        "NodeAffinity": {"addedAffinity": {PREFERRED: [{"weight": 30, "preference": preference}]}},
    }
    return pruned({"pluginConfig": [{"name": name, "args": args} for name, args in arguments.items() if dice.chance(25)]})


class Cluster:
    """Nodes, two namespaces and their objects. A node label keeps its pods apart from those of other clusters."""

    def __init__(self, dice: Dice, name: str) -> None:
        self.dice, self.name = dice, name
        self.objects: list[Object] = []
        self.nodes = [f"{name}-n{number}" for number in range(dice.randint(2, 9))]
        self.namespaces = [f"{name}-a", f"{name}-b"]
        self.zones = [f"{name}-z{number}" for number in range(3)]
        self.keys = [HOST, ZONE, f"rack-{name}"]
        self.claims: list[str] = []
        # The ReadWriteOncePod claims and the nodes with host ports, and whether an assigned pod has taken them.
        self.taken: dict[str, bool] = dict.fromkeys(self.nodes, False)
        self.pending_pods = dice.randint(1, 3)
        self.is_crowded = dice.chance(15)
        # Most clusters use few features, or hardly any node would be feasible.
        self.uses = {feature: dice.one(0, 0, 30, 70) for feature in ("nodes", "pods", "spread", "ports", "volumes")}
        for namespace in self.namespaces:
            self.add("Namespace", namespace, labels={"team": f"{name}-{dice.one('p', 'q')}"})
        for node in self.nodes:
            self.add_node(node)
        self.add_workloads()
        if self.uses["volumes"]:
            self.add_storage()
        for number in range(dice.randint(0, 2 * len(self.nodes)) + 2 * len(self.nodes) * self.is_crowded):
            self.add_assigned_pod(number)
        template = self.pending_pod()
        for number in range(self.pending_pods):
            # Replicas of one template meet the scheduler's cached results.
            template = template if dice.chance(50) else self.pending_pod()
            self.add("Pod", f"new{number}", **template)

    def add(self, kind: str, name: str, spec: Any = None, status: Any = None, top: Any = None, **metadata: Any) -> None:
        metadata |= {"name": name, "uid": f"{self.name}-{name}", "resourceVersion": "1"}
        self.objects.append(pruned({"kind": kind, "metadata": metadata, "spec": spec, "status": status} | (top or {})))

    def add_node(self, name: str) -> None:
        d = self.dice
        labels = {
            "cluster": self.name, HOST: d.maybe(97, lambda: name), ZONE: d.maybe(90, lambda: d.choice(self.zones)),
            self.keys[2]: d.maybe(85, lambda: d.one("r1", "r2", "")), "disk": d.maybe(60, lambda: d.one("ssd", "hdd")),
            "cores": d.maybe(70, lambda: d.one("2", "8", "many")), BETA_ZONE: d.maybe(10, lambda: d.choice(self.zones)),
        }
        allocatable = {
            "cpu": "2" if self.is_crowded else d.one("2", "3500m", "8", "32"), "memory": d.one("3Gi", "7G", "16Gi", "64Gi"), "pods": d.one("3", "110", "110", "110"),
            "ephemeral-storage": d.maybe(80, lambda: d.one("5Gi", "50Gi")), "example.com/gpu": d.maybe(50, lambda: d.one("0", "1", "4")),
        }
        taints = [{"key": key, "value": d.one("1", "2"), "effect": d.one("NoSchedule", "NoExecute", "PreferNoSchedule", "PreferNoSchedule")}
                  for key in ("t", "u") if d.chance(15)]
        images = [{"names": [image], "sizeBytes": size} for image, size in IMAGES.items() if d.chance(30)]
        self.add("Node", name, {"taints": taints or None, "unschedulable": d.chance(5) or None},
                 {"allocatable": allocatable, "images": images or None}, labels=labels)

    def add_workloads(self) -> None:
        d, namespace = self.dice, self.namespaces[0]
        for number in range(d.one(0, 0, 1, 2)):
            self.add("Service", f"s{number}", {"selector": d.maybe(90, self.match_labels)}, namespace=namespace)
        for kind in ("ReplicaSet", "StatefulSet"):
            if d.chance(40):
                self.add(kind, "owner", {"selector": self.selector()}, namespace=namespace)
        for number in range(d.one(0, 0, 1, 2)):
            status = {"disruptionsAllowed": d.one(0, 0, 1), "disruptedPods": d.maybe(20, lambda: {"old0": "2026-01-01T00:00:00Z"})}
            self.add("PodDisruptionBudget", f"b{number}", {"selector": self.selector()}, status, namespace=namespace)

    def add_storage(self) -> None:
        d, namespace, driver = self.dice, self.namespaces[0], f"{self.name}.csi"
        static, dynamic = f"{self.name}-static", f"{self.name}-dynamic"
        delayed = {"volumeBindingMode": "WaitForFirstConsumer"}
        self.add("StorageClass", static, top=delayed | {"provisioner": "kubernetes.io/no-provisioner"})
        topologies = d.some(40, lambda: {"matchLabelExpressions": [{"key": ZONE, "values": d.subset(self.zones)}]})
        self.add("StorageClass", dynamic, top=delayed | {"provisioner": driver, "allowedTopologies": topologies})
        self.add("CSIDriver", driver, {"storageCapacity": d.chance(40)})
        for number in range(d.randint(0, 3)):
            topology = d.one({"matchLabels": {ZONE: d.choice(self.zones)}}, {"matchLabels": {HOST: d.choice(self.nodes)}}, {}, None)
            self.add("CSIStorageCapacity", f"c{number}", namespace=namespace, top={
                "storageClassName": dynamic, "nodeTopology": topology, "capacity": d.one("2Gi", "50Gi"),
                "maximumVolumeSize": d.maybe(20, lambda: "4Gi")})
        for node in self.nodes:
            if d.chance(60):
                limit = d.maybe(90, lambda: {"count": d.randint(0, 3)})
                self.add("CSINode", node, {"drivers": [{"name": driver, "nodeID": node, "allocatable": limit}]})
        sizes = iter(d.sample(range(1000, 9000), 20))

        def add_volume(name: str, storage_class: str, claim: Any, phase: str) -> None:
            spec = {
                "storageClassName": storage_class, "capacity": {"storage": f"{next(sizes)}Mi"}, "claimRef": claim,
                "accessModes": d.one(["ReadWriteOnce", "ReadWriteOncePod"], ["ReadWriteOnce"], ["ReadWriteMany", "ReadWriteOnce"]),
                "volumeMode": "Block" if d.chance(5) else "Filesystem", "csi": d.maybe(80, lambda: {"driver": driver, "volumeHandle": name}),
                "nodeAffinity": d.maybe(60, lambda: {"required": {"nodeSelectorTerms": d.some(100, self.volume_term)}}),
            }
            labels = {"speed": d.one("fast", "slow"), d.one(ZONE, BETA_ZONE): d.maybe(20, lambda: "__".join(d.subset(self.zones)))}
            self.add("PersistentVolume", name, spec, {"phase": phase}, labels=labels)
            if d.chance(15):
                self.add("VolumeAttachment", name, {"attacher": driver, "nodeName": d.choice(self.nodes), "source": {"persistentVolumeName": name}})

        # A volume that is reserved, also by an earlier pod, must not be of a class with a provisioner.
        classes = [static, dynamic] if self.pending_pods == 1 else [static]
        for number in range(d.randint(0, 8)):
            add_volume(f"{self.name}-free{number}", d.choice(classes), None, "Available" if d.chance(90) else "Pending")
        for number in range(d.randint(2, 6)):
            name, volume, storage_class = f"claim{number}", f"{self.name}-v{number}", d.one(static, dynamic)
            state = d.one(*["bound"] * 8, *["unbound"] * 8, "reserved", "selected", "immediate")
            storage_class = static if state == "reserved" else storage_class
            annotations = {"bound": {"pv.kubernetes.io/bind-completed": "yes"},
                           "selected": {"volume.kubernetes.io/selected-node": d.choice(self.nodes)}}.get(state)
            spec = {
                "storageClassName": "" if state == "immediate" else storage_class, "volumeName": volume if state == "bound" else None,
                "accessModes": [d.one(*["ReadWriteOnce"] * 4, "ReadWriteMany", "ReadWriteOncePod")], "volumeMode": "Filesystem",
                "resources": {"requests": {"storage": d.one("1Gi", "3Gi", "6Gi")}}, "selector": d.maybe(15, lambda: {"matchLabels": {"speed": "fast"}}),
            }
            self.add("PersistentVolumeClaim", name, spec, {"phase": "Bound" if state == "bound" else "Pending"},
                     namespace=namespace, annotations=annotations)
            self.claims.append(name)
            if spec["accessModes"] == ["ReadWriteOncePod"]:
                self.taken[name] = False
            if state in ("bound", "reserved") and d.chance(97):
                reference = {"namespace": namespace, "name": name, "uid": f"{self.name}-{name}"}
                add_volume(volume, storage_class, reference, "Bound" if state == "bound" else "Available")

    def volume_term(self) -> Object:
        d = self.dice
        local = {"key": HOST, "operator": "In", "values": d.subset(self.nodes)}
        zonal = {"key": ZONE, "operator": "In", "values": d.subset(self.zones)}
        return {"matchExpressions": d.one([local], [zonal], [zonal], [zonal, self.node_requirement()], [self.node_requirement()])}

    def node_requirement(self) -> Object:
        d = self.dice
        key, operator, values = d.one(
            ("disk", d.one("In", "NotIn"), d.subset(["ssd", "hdd"])), (ZONE, d.one("In", "NotIn"), d.subset(self.zones)),
            ("disk", d.one("Exists", "DoesNotExist"), None), ("cores", d.one("Gt", "Lt"), [d.one("2", "4")]))
        return {"key": key, "operator": operator, "values": values}

    def node_term(self) -> Object:
        d = self.dice
        by_name = d.some(20, lambda: {"key": "metadata.name", "operator": d.one("In", "In", "NotIn"), "values": [d.choice(self.nodes)]})
        return {"matchExpressions": d.some(30 if by_name else 97, self.node_requirement), "matchFields": by_name}

    def match_labels(self) -> Object:
        return {key: self.dice.choice(POD_LABELS[key]) for key in self.dice.one(["app"], ["app"], ["tier"], ["app", "tier"])}

    def selector(self) -> Any:
        d = self.dice
        key, operator = d.choice(list(POD_LABELS)), d.one("In", "NotIn", "Exists", "DoesNotExist")
        expression = {"key": key, "operator": operator, "values": d.subset(POD_LABELS[key]) if "In" in operator else None}
        return d.one(*[{"matchLabels": self.match_labels()}] * 6, *[{"matchExpressions": [expression]}] * 4, {}, None)

    def pod_term(self) -> Object:
        d = self.dice
        namespaces = d.maybe(20, lambda: d.one({}, *[{"matchLabels": {"team": f"{self.name}-p"}}] * 3))
        return {"topologyKey": d.choice(self.keys), "labelSelector": self.selector(), "namespaceSelector": namespaces,
                "namespaces": d.maybe(20, lambda: d.subset(self.namespaces))}

    def container(self, name: str) -> Object:
        d = self.dice
        requests = {
            "cpu": d.maybe(80, lambda: d.one("0", "100m", "250m", "500m", "1", "1500m")), "memory": d.maybe(70, lambda: d.one("64Mi", "500M", "1Gi")),
            "ephemeral-storage": d.maybe(8, lambda: "3Gi"), "example.com/gpu": d.maybe(6, lambda: "1"),
        }
        ports = d.some(self.uses["ports"], lambda: {
            "containerPort": 80, "hostPort": d.one(0, 80, 81), "protocol": d.one("TCP", "TCP", "UDP"), "hostIP": d.one(None, "0.0.0.0", "192.0.2.1", "192.0.2.2")})
        return {"name": name, "image": d.one("small:1", "medium", "example.test:5000/large", "absent"), "resources": {"requests": requests}, "ports": ports}

    def pod(self) -> Object:
        d = self.dice
        namespace = self.namespaces[d.chance(15)]

        def terms(required: int) -> Any:
            return d.maybe(self.uses["pods"], lambda: {
                REQUIRED: d.some(required, self.pod_term),
                PREFERRED: d.some(60, lambda: {"weight": d.randint(1, 100), "podAffinityTerm": self.pod_term()})})

        volumes = []
        if namespace == self.namespaces[0] and d.chance(self.uses["volumes"]):
            volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim if d.chance(98) else "absent"}} for claim in d.subset(self.claims)]
        if d.chance(self.uses["ports"] // 3):
            volumes.append({"name": "disk", "iscsi": {"iqn": d.one("iqn.a", "iqn.b"), "readOnly": d.chance(50)}})
        spec = {
            "schedulerName": "default-scheduler", "containers": [self.container(f"c{number}") for number in range(d.one(1, 1, 1, 2))],
            "initContainers": d.maybe(15, lambda: [self.container(name) | {"restartPolicy": d.one(None, "Always")} for name in ("i", "j")]),
            "overhead": d.maybe(5, lambda: {"cpu": "50m", "memory": "20Mi"}), "priority": d.one(-5, 0, 0, 10, 100), "volumes": volumes or None,
            "resources": d.maybe(4, lambda: {"requests": d.one({"cpu": "2"}, {"memory": "3Gi"}, {"cpu": "2", "memory": "3Gi"})}),
            "affinity": {"podAffinity": terms(30), "podAntiAffinity": terms(40)} if self.uses["pods"] else {},
        }
        labels = {key: d.maybe(90, lambda: d.choice(values)) for key, values in POD_LABELS.items()}
        return {"namespace": namespace, "labels": labels, "spec": spec}

    def add_assigned_pod(self, number: int) -> None:
        d, pod = self.dice, self.pod()
        spec, node = pod["spec"], d.choice(self.nodes)
        spec["nodeName"] = node if spec["volumes"] or d.chance(98) else f"{self.name}-gone"
        has_ports = any(container["ports"] for container in spec["containers"] + (spec["initContainers"] or []))
        exclusive = [volume["name"] for volume in spec["volumes"] or [] if volume["name"] in self.taken] + [node] * has_ports
        if any(self.taken[name] for name in exclusive):
            return
        self.taken |= dict.fromkeys(exclusive, True)
        status: Object = {"phase": "Running", "startTime": f"2026-01-01T00:{d.randrange(60):02}:{number:02}Z"}
        if d.chance(8):
            pod["deletionTimestamp"] = "2026-01-02T00:00:00Z"
            status["conditions"] = d.some(50, lambda: {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}, 1)
        self.add("Pod", f"old{number}", status=status, **pod)

    def pending_pod(self) -> Object:
        d, pod = self.dice, self.pod()
        pod["spec"]["affinity"]["nodeAffinity"] = d.maybe(self.uses["nodes"], lambda: {
            REQUIRED: d.maybe(60, lambda: {"nodeSelectorTerms": d.some(100, self.node_term)}),
            PREFERRED: d.some(60, lambda: {"weight": d.randint(1, 100), "preference": self.node_term()}, 3)})
        if self.is_crowded:
            pod["spec"]["priority"] = d.one(10, 100, 1000)
            pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "1500m"
        kinds = [(key, action) for key in self.keys for action in ("DoNotSchedule", "ScheduleAnyway")]
        pod["spec"] |= {
            "nodeSelector": {"cluster": self.name, "disk": d.maybe(self.uses["nodes"] // 4, lambda: "ssd")},
            "tolerations": d.some(40, self.toleration), "preemptionPolicy": "Never" if d.chance(8) else "PreemptLowerPriority",
            "topologySpreadConstraints": d.maybe(self.uses["spread"], lambda: [self.constraint(*kind) for kind in d.sample(kinds, d.randint(1, 3))]),
        }
        owner = d.some(50, lambda: {"apiVersion": "apps/v1", "kind": d.one("ReplicaSet", "StatefulSet"), "name": "owner", "uid": "owner", "controller": True}, 1)
        return pod | {"ownerReferences": owner, "status": {"phase": "Pending", "nominatedNodeName": d.maybe(6, lambda: d.choice(self.nodes))}}

    def toleration(self) -> Object:
        d = self.dice
        match = d.one({"operator": "Exists"}, {"key": d.one("t", "u", "node.kubernetes.io/unschedulable"), "operator": "Exists"},
                      {"key": d.one("t", "u"), "operator": "Equal", "value": d.one("1", "2")})
        return match | {"effect": d.one(None, None, "NoSchedule", "PreferNoSchedule", "NoExecute")}

    def constraint(self, key: str, action: str) -> Object:
        d = self.dice
        return {
            "topologyKey": key, "whenUnsatisfiable": action, "maxSkew": d.one(1, 1, 2, 3), "labelSelector": self.selector(),
            "minDomains": d.maybe(20 * (action == "DoNotSchedule"), lambda: d.randint(1, 4)), "matchLabelKeys": d.maybe(15, lambda: ["tier"]),
            "nodeAffinityPolicy": d.one(None, "Honor", "Ignore"), "nodeTaintsPolicy": d.one(None, "Honor", "Ignore"),
        }
