"""Reads Protobuf's text format without a schema. Each field is a list of messages, or of scalars as bytes."""
import codecs
import re
from collections import deque
from typing import Any

Message = dict[str, list[Any]]

TOKEN = re.compile(r"""#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\[[\w.]+/[\w.]+\]|\[[a-z]\w*(?:\.\w+)+\]|[\w.+-]+|[{}<>\[\]]""")


def parse(text: str) -> Message:
    return message(deque([*(token for token in TOKEN.findall(text) if not token.startswith("#")), "}"]))


def message(tokens: deque[str]) -> Message:
    fields: Message = {}
    while (name := tokens.popleft()) not in ("}", ">"):
        values = fields.setdefault(name, [])
        if tokens[0] == "[":
            tokens.popleft()
            while tokens[0] != "]":
                values.append(value(tokens))
            tokens.popleft()
        else:
            values.append(value(tokens))
    return fields


def value(tokens: deque[str]) -> Message | bytes:
    token = tokens.popleft()
    if token in ("{", "<"):
        return message(tokens)
    if token[0] not in "\"'":
        return token.encode()
    text = unescape(token[1:-1])
    while tokens[0][0] in "\"'":
        text += unescape(tokens.popleft()[1:-1])
    return text


def unescape(text: str) -> bytes:
    def replace(match: re.Match[bytes]) -> bytes:
        if match[0] == b"\\?":
            return b"?"
        # \u gives a character, and the other escapes give a byte.
        return codecs.decode(match[0], "unicode_escape").encode("utf-8" if match[0][1] in b"uU" else "latin-1")

    return re.sub(rb"\\(?:[0-7]{1,3}|x[0-9a-fA-F]{1,2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|.)", replace, text.encode())
