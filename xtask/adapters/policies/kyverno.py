"""kyverno/policies. A ValidatingPolicy or MutatingPolicy has the fields of Kubernetes' own kind, and some more."""
import json
import re
from collections.abc import Iterator
from pathlib import Path

import manifests
from comparison import admission
from comparison.cases import Case
from comparison.servers import Object, Servers

KINDS = {"ValidatingPolicy": admission.VALIDATING, "MutatingPolicy": admission.MUTATING}
SHARED_FIELDS = {"matchConstraints", "matchConditions", "variables", "validations", "mutations", "failurePolicy", "reinvocationPolicy"}


def policies(tree: Path, servers: Servers) -> Iterator[Case]:
    for file in sorted(tree.glob("**/*.yaml")):
        if any(part.startswith((".", "_")) for part in file.relative_to(tree).parts):
            continue
        for original in manifests.read(file):
            if (kind := KINDS.get(original.get("kind", ""))) is None:
                continue
            name = original["metadata"]["name"]
            case = Case(f"{file.relative_to(tree).parts[0]}/{name}", servers)
            policy = admission.policy(kind, name, translate(original["spec"]))
            if case.try_to_create(policy) and (objects := test_objects(file.parent, policy, servers)):
                with admission.in_force(servers, policy):
                    for manifest in objects:
                        case.try_to_create(manifest, with_object=kind == admission.MUTATING)
            yield case


def translate(spec: Object) -> Object:
    """The variable `exceptions` is Kyverno's. Its lists are empty unless a PolicyException exists."""
    text = json.dumps({field: value for field, value in spec.items() if field in SHARED_FIELDS})
    spec = json.loads(re.sub(r"\bexceptions(?=\.\??allowed)", "{'allowedImages': dyn([]), 'allowedValues': dyn([])}", text))
    return spec


def test_objects(directory: Path, policy: Object, servers: Servers) -> list[Object]:
    """The objects in the policy's tests whose resource is served, and is named by the policy."""
    named = {resource for rule in policy["spec"]["matchConstraints"]["resourceRules"] for resource in rule["resources"]}
    objects = []
    for file in sorted(directory.glob(".*-test*/*.yaml")):
        for manifest in manifests.read(file):
            if "apiVersion" not in manifest or "name" not in manifest.get("metadata", {}) or manifest in objects:
                continue
            if (resource := servers.resource(manifest)) and named & {resource["name"], "*"}:
                # This creates the namespace, which the policy might refuse later.
                servers.collection(manifest)
                objects.append(manifest)
    return objects
