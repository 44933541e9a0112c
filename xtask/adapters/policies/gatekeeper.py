"""open-policy-agent/gatekeeper-library. The CEL of a template becomes a policy, and a constraint its parameter."""
from collections.abc import Iterator
from pathlib import Path

import manifests
from comparison import admission
from comparison.cases import Case
from comparison.servers import Object, Servers

CONSTRAINTS = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "constraints.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Cluster",
        "names": {"kind": "Constraint", "plural": "constraints"},
        "versions": [
            {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}
        ],
    },
}
CONSTRAINT = {"apiVersion": "example.com/v1", "kind": "Constraint"}
# The templates expect these from Gatekeeper.
VARIABLES = [
    {"name": "anyObject", "expression": "object != null ? object : oldObject"},
    {"name": "params", "expression": "params.spec.?parameters.orValue(null)"},
]


def templates(tree: Path, servers: Servers) -> Iterator[Case]:
    servers.create(CONSTRAINTS)
    for file in sorted(tree.glob("library/*/*/template.yaml")):
        [template] = manifests.read(file)
        for code in template["spec"]["targets"][0].get("code", []):
            if code["engine"] == "K8sNativeValidation":
                yield try_template(file.parent, code["source"], servers)


def try_template(directory: Path, source: Object, servers: Servers) -> Case:
    case = Case(directory.name, servers)
    additions = {"paramKind": CONSTRAINT, "matchConstraints": admission.matching("", "pods", "namespaces"), "variables": VARIABLES + source.get("variables", [])}
    policy = admission.policy(admission.VALIDATING, directory.name, source | additions)
    if not case.try_to_create(policy):
        return case
    for test in manifests.read(directory / "suite.yaml")[0]["tests"]:
        constraint: Object = {"spec": {}} | manifests.read(directory / test["constraint"])[0] | CONSTRAINT
        samples = [manifests.read(directory / sample["object"])[0] for sample in test["cases"]]
        with admission.in_force(servers, policy, {"paramRef": admission.reference_to(constraint)}, [constraint]):
            for sample in samples:
                # A review stands for an update. Its object is tried as a new one.
                case.try_to_create(sample["request"]["object"] if sample["kind"] == "AdmissionReview" else sample)
    return case
