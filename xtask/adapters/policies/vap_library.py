"""vap-library/vap-library. Its tests are in Go, and fill templates of YAML with fmt.Sprintf."""
import json
import re
from collections.abc import Iterator
from pathlib import Path

import manifests
from comparison import admission
from comparison.cases import Case
from comparison.servers import Object, Servers


def policies(tree: Path, servers: Servers) -> Iterator[Case]:
    tests = {file.parent: list(applied_objects(file.read_text())) for file in sorted(tree.glob("policies/*/policy_test.go"))}
    kinds = {manifest["kind"] for objects in tests.values() for manifest in objects}
    for file in sorted([*tree.glob("vendoring/*/*.yaml"), *tree.glob("policies/*/crd-*.yaml")]):
        for manifest in manifests.read(file):
            if manifest["kind"] == "CustomResourceDefinition" and manifest["spec"]["names"]["kind"] in kinds:
                servers.create(manifest)
    for directory, objects in tests.items():
        case = Case(directory.name, servers)
        [policy] = manifests.read(directory / "policy.yaml")
        parameter_kind = policy["spec"].get("paramKind", {}).get("kind")
        parameters = [manifest for manifest in objects if manifest["kind"] == parameter_kind]
        binding = {"paramRef": {"name": policy["metadata"]["name"], "parameterNotFoundAction": "Deny"}} if parameter_kind else {}
        if case.try_to_create(policy):
            with admission.in_force(servers, policy, binding, parameters):
                for manifest in objects:
                    if manifest["kind"] != parameter_kind:
                        case.try_to_create(manifest)
        yield case


def applied_objects(source: str) -> Iterator[Object]:
    """Each test function has a namespace of its own, in which the policy looks for its parameter."""
    variables = dict(re.findall(r"(?m)^var (\w+) string = `([^`]*)`", source))
    for number, function in enumerate(source.split("\nfunc Test")[1:]):
        variables["namespace"] = f"test-{number}"
        for call in re.findall(r"ApplyK8sResourceFromYAML\(ctx, cfg, fmt\.Sprintf\((.*)\)\)", function):
            words = re.findall(r'"(?:\\.|[^"\\])*"|\w+', call)
            template, *arguments = [json.loads(word) if word.startswith('"') else variables[word] for word in words]
            yield from manifests.parse(template % tuple(arguments))
