"""Compares what the servers make of single expressions: their errors, types and values."""
import itertools
import re
from collections.abc import Iterator, Mapping, Sequence

from . import admission
from .cases import Case, without_syntax_error
from .servers import DRY_RUN, Object, Servers

# A policy takes a second to come into force, so each serves many cases.
CASES_PER_POLICY = 40


def compare(servers: Servers, expressions: Mapping[str, Sequence[str]], subject: Object) -> Iterator[Case]:
    """`expressions` has those of each case. The variable `object` is `subject`, a manifest of the core group."""
    remaining = iter(expressions.items())
    while batch := [(Case(name, servers), texts) for name, texts in itertools.islice(remaining, CASES_PER_POLICY)]:
        trials = [(case, text) for case, texts in batch for text in texts]
        # By itself, an expression that is not a bool is refused with its type.
        own_errors = compile_errors(servers, [text for _, text in trials])
        validations = [showing_value(text, f"expression-{index}") for index, (_, text) in enumerate(trials)]
        validation_errors = compile_errors(servers, validations)
        compiled = []
        for index, (case, text) in enumerate(trials):
            case.log.append(f"{text!a}: {' '.join(own_errors[index][0])}")
            case.require_equal("its errors", *own_errors[index])
            judge, rudder = validation_errors[index]
            if bool(judge) != bool(rudder):
                case.require_equal("whether it compiles", judge, rudder)
            elif not judge:
                compiled.append(index)
        if compiled:
            with admission.in_force(servers, policy([validations[index] for index in compiled])):
                for index in compiled:
                    case, _ = trials[index]
                    case.compare("its value", "POST", servers.collection(subject) + DRY_RUN, subject | {"metadata": {"name": f"expression-{index}"}})
        yield from (case for case, _ in batch)


def policy(validations: Sequence[str]) -> Object:
    spec = {"matchConstraints": admission.matching("", "*"), "validations": [{"expression": each} for each in validations]}
    return admission.policy(admission.VALIDATING, "expressions", spec)


def compile_errors(servers: Servers, validations: Sequence[str]) -> list[tuple[list[str], list[str]]]:
    """For each validation, the errors of kube-apiserver and those of Rudder."""
    errors: list[tuple[list[str], list[str]]] = [([], []) for _ in validations]
    tried = policy(validations)
    for side, answer in enumerate(servers.send("POST", servers.collection(tried) + DRY_RUN, tried)):
        if answer.code not in (201, 422):
            raise RuntimeError(f"a policy with {validations} gets {answer}")
        for cause in answer.body.get("details", {}).get("causes", []):
            [index] = re.findall(r"^spec\.validations\[(\d+)\]", cause["field"])
            errors[int(index)][side].append(ascii(without_syntax_error(cause["message"])))
    return errors


def showing_value(expression: str, name: str) -> str:
    """A validation that fails for the object `name`, with the expression's error or with "no such key: TYPE VALUE".

    A messageExpression would hide errors, and values that have line breaks."""
    value = f"dyn(\n{expression}\n)"
    return f"request.name != '{name}' || {{'': true}}['%s %s'.format([type({value}), {value}])]"
