"""Compares the two servers' answers, and reports each case as a subtest."""
import difflib
import hashlib
import json
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path

import go_test

from .servers import DRY_RUN, Answer, Object, Servers

# What each server chooses by itself.
CHOSEN_FIELDS = {"uid", "resourceVersion", "creationTimestamp", "time", "clusterIP", "clusterIPs", "nodePort"}


class Case:
    """It passes if the servers give equal answers to all of its requests."""

    def __init__(self, name: str, servers: Servers) -> None:
        self.name = re.sub(r"\s", "_", name)
        self.servers = servers
        self.log: list[str] = []
        self.has_failed = False

    def compare(self, subject: str, method: str, path: str, body: object, *, with_object: bool = False) -> bool:
        """Returns whether both servers accepted the request. An accepted object is compared only `with_object`."""
        judge, rudder = self.servers.send(method, path, body)
        self.log.append(f"{subject}: {judge.code} {json.dumps(judge.body.get('message', ''))[:1000]}")
        self.require_equal(subject, essence(judge, with_object), essence(rudder, with_object))
        self.has_failed |= rudder.code == 0
        return judge.is_success and rudder.is_success

    def require_equal(self, subject: str, judge: list[str], rudder: list[str]) -> None:
        if judge != rudder:
            self.has_failed = True
            self.log += difflib.unified_diff(judge, rudder, f"kube-apiserver, {subject}", "rudder", n=2, lineterm="")

    def try_to_create(self, manifest: Object, *, with_object: bool = False) -> bool:
        subject = f"{manifest['kind']} {manifest['metadata'].get('name')}"
        return self.compare(subject, "POST", self.servers.collection(manifest) + DRY_RUN, manifest, with_object=with_object)


def essence(answer: Answer, with_object: bool) -> list[str]:
    """The lines that must be equal: all but the order of causes and the words after "Syntax error"."""
    parts: Object = {"code": answer.code, "warnings": sorted(answer.warnings)}
    if not answer.is_success:
        causes = answer.body.get("details", {}).get("causes", [])
        parts["reason"] = answer.body.get("reason")
        parts["causes"] = sorted(without_syntax_error(f"{cause.get('field')}: {cause.get('reason')}: {cause.get('message')}") for cause in causes)
        # With several causes, the message only lists them.
        if len(causes) < 2:
            parts["message"] = without_syntax_error(answer.body.get("message", ""))
    elif with_object:
        text = json.dumps(answer.body)
        # A Job has its UID in its labels.
        if uid := answer.body["metadata"].get("uid"):
            text = text.replace(uid, "UID")
        parts["object"] = json.loads(text, object_hook=lambda fields: fields | dict.fromkeys(CHOSEN_FIELDS & fields.keys()))
    return json.dumps(parts, indent=1, sort_keys=True, ensure_ascii=False).split("\n")


def without_syntax_error(message: str) -> str:
    return re.sub(r"(?s)(?<=Syntax error).*", "", message)


def name_for(text: str, identity: object = None) -> str:
    """A name for a case that has none. It does not change when other cases are added."""
    digest = hashlib.sha256(json.dumps([text, identity], sort_keys=True).encode()).hexdigest()
    return "_".join(re.findall(r"[A-Za-z0-9]+", text))[:40] + "_" + digest[:6]


def main(test: str, run: Callable[[Path, Servers], Iterable[Case]]) -> None:
    """Answers like a test program with one test. `run` gets the path of NAME.test."""
    if go_test.selected_test() is None:
        print(test)
        return
    results: Counter[str] = Counter()
    for case in run(Path(sys.argv[1]), Servers()):
        result = "FAIL" if case.has_failed else "PASS"
        results[result] += 1
        print(f"=== RUN {test}/{case.name}", *case.log, sep="\n    ")
        go_test.print_result(f"{test}/{case.name}", result)
    if not results:
        sys.exit(f"{sys.argv[1]} has no cases")
    go_test.print_result(test, "FAIL" if results["FAIL"] else "PASS")
    sys.exit(1 if results["FAIL"] else 0)
