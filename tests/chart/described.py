"""The values of the chart with their descriptions, from the comments in values.yaml."""

import re
from dataclasses import dataclass
from typing import Any

import yaml

from tests.chart.helm import CHART

DESCRIPTION = "# -- "
KEY = re.compile(r"^( *)([A-Za-z][A-Za-z0-9]*):")


@dataclass(frozen=True)
class Value:
    path: tuple[str, ...]
    description: str


def described_values() -> list[Value]:
    """Every value with a description, in the order of values.yaml."""
    text = (CHART / "values.yaml").read_text(encoding="utf-8")
    values, path, description = [], (), ""
    for line in text.splitlines():
        key = KEY.match(line)
        if line.lstrip().startswith(DESCRIPTION):
            description = line.lstrip().removeprefix(DESCRIPTION)
        elif key:
            # Two spaces for each level.
            path = (*path[: len(key[1]) // 2], key[2])
            if description:
                values.append(Value(path, description))
            description = ""
    return values


def undescribed_values() -> list[str]:
    """The values that have no description, nor are part of one that has."""
    described = {value.path for value in described_values()}

    def search(node: Any, path: tuple[str, ...]) -> list[str]:
        if path in described:
            return []
        if not isinstance(node, dict) or not node:
            return [".".join(path)]
        return [name for key, child in node.items() for name in search(child, (*path, key))]

    return search(yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8")), ())
