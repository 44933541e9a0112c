"""kubescape/cel-admission-library. Beside each policy, tests.json names templates of objects and changes to them."""
import json
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import manifests
from comparison import admission
from comparison.cases import Case
from comparison.servers import Object, Servers


def controls(tree: Path, servers: Servers) -> Iterator[Case]:
    templates = tree / "test-resources"
    for file in [tree / "configuration/policy-configuration-definition.yaml", *sorted(templates.glob("*-crds.yaml"))]:
        for definition in manifests.read(file):
            servers.create(definition)
    for file in sorted(tree.glob("**/tests.json")):
        case = Case(file.parent.name, servers)
        [policy] = manifests.read(file.with_name("policy.yaml"))
        if case.try_to_create(policy):
            for (binding_file, parameter_file), tests in by_configuration(json.loads(file.read_text())).items():
                [parameter] = manifests.read(templates / parameter_file)
                # With a name of its own, it cannot be mistaken for an earlier one that a server still has in a cache.
                parameter["metadata"]["name"] = f"{case.name}.{binding_file}.{parameter_file}".lower()
                binding = manifests.read(templates / binding_file)[0]["spec"]
                if "paramRef" in binding:
                    binding["paramRef"]["name"] = parameter["metadata"]["name"]
                with admission.in_force(servers, policy, binding, [parameter]):
                    for test in tests:
                        case.try_to_create(test_object(templates, test))
        yield case


def by_configuration(tests: list[Object]) -> dict[tuple[str, str], list[Object]]:
    groups = defaultdict(list)
    for test in tests:
        # These need a stored object and a second request.
        if not test.keys() & {"connect", "resize", "job_from_cronjob"}:
            binding = test.get("binding_template", "policy-binding.yaml")
            groups[binding, test.get("param_template", "default-control-configuration.yaml")].append(test)
    return groups


def test_object(templates: Path, test: Object) -> Object:
    [manifest] = manifests.read(templates / test["template"])
    for change in test.get("field_change_list", []):
        path, _, text = change.partition("=")
        try:
            value = json.loads(text)
        except ValueError:
            value = text
        field, *rest = path.split(".")
        manifest[field] = with_value(manifest.get(field), rest, value)
    return manifest


def with_value(parent: object, path: list[str], value: object) -> object:
    """A step of the path is a field's name, or an index such as [0]. What is missing on the way is created."""
    if not path:
        return value
    if path[0].startswith("["):
        index = int(path[0].strip("[]"))
        items: list[Any] = parent if isinstance(parent, list) else []
        items += [None] * (index + 1 - len(items))
        items[index] = with_value(items[index], path[1:], value)
        return items
    fields = parent if isinstance(parent, dict) else {}
    return fields | {path[0]: with_value(fields.get(path[0]), path[1:], value)}
