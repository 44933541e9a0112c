"""Puts one admission policy at a time in force on both servers."""
import itertools
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from .servers import DRY_RUN, Object, Servers

VALIDATING = "ValidatingAdmissionPolicy"
MUTATING = "MutatingAdmissionPolicy"
MARKER = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "marker"}}
MARKER_RULE = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"], "resourceNames": ["marker"]}

serial_numbers = itertools.count()


def manifest(kind: str, name: str, spec: Object) -> Object:
    return {"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def policy(kind: str, name: str, spec: Object) -> Object:
    return manifest(kind, name, ({"reinvocationPolicy": "Never"} if kind == MUTATING else {}) | spec)


def matching(group: str, *resources: str) -> Object:
    return {"resourceRules": [{"apiGroups": [group], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": resources}]}


def binding(bound: Object, spec: Object) -> Object:
    name = bound["metadata"]["name"]
    actions = {"validationActions": ["Deny"]} if bound["kind"] == VALIDATING else {}
    return manifest(bound["kind"] + "Binding", name, actions | spec | {"policyName": name})


def reference_to(parameter: Object) -> Object:
    place = {key: value for key, value in parameter["metadata"].items() if key in ("name", "namespace")}
    return place | {"parameterNotFoundAction": "Deny"}


@contextmanager
def in_force(servers: Servers, tested: Object, binding_spec: Object | None = None, parameters: Sequence[Object] = ()) -> Iterator[None]:
    """No status says that a policy is in force. But a server learns of policies, of bindings and of parameters in the
    order of their changes. So a second policy follows the tested one, and we wait for its effect on a marker."""
    spec = binding_spec or {}
    spec = spec | {"matchResources": spec.get("matchResources", {}) | {"excludeResourceRules": [MARKER_RULE]}}
    sign = f"sign-{next(serial_numbers)}-seen"
    follower_spec: Object = {"matchConstraints": {"resourceRules": [MARKER_RULE]}}
    follower_binding: Object = {}
    if tested["kind"] == VALIDATING:
        follower_spec["validations"] = [{"expression": "false", "message": sign}]
    else:
        follower_spec["mutations"] = [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": f"Object{{data: {{'sign': '{sign}'}}}}"}}]
    if parameters:
        follower_spec["paramKind"] = {key: parameters[-1][key] for key in ("apiVersion", "kind")}
        follower_binding["paramRef"] = reference_to(parameters[-1])
    follower = policy(tested["kind"], "follower", follower_spec)

    created = [*parameters, tested, binding(tested, spec), follower, binding(follower, follower_binding)]
    for each in created:
        servers.create(each)
    servers.wait("POST", servers.collection(MARKER) + DRY_RUN, MARKER, until=lambda answer: sign in json.dumps(answer.body))
    yield
    for each in reversed(created):
        servers.delete(each)
