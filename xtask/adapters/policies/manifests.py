"""Reads YAML as the JSON that kubectl would send."""
from pathlib import Path
from typing import Any

import yaml

# JSON has no dates.
yaml.CSafeLoader.add_constructor("tag:yaml.org,2002:timestamp", yaml.CSafeLoader.construct_yaml_str)


def parse(text: str) -> list[dict[str, Any]]:
    return [document for document in yaml.load_all(text, yaml.CSafeLoader) if isinstance(document, dict)]


def read(file: Path) -> list[dict[str, Any]]:
    return parse(file.read_text())
