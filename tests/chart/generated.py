"""The parts of the chart's README and schema that are made from other files."""

import json
import re
from itertools import groupby
from pathlib import Path
from typing import Any

from described import described_values
from paths import CHART
from settings import settings_schema

README = CHART / "README.md"
SCHEMA = CHART / "values.schema.json"
TABLE = re.compile(r"(<!-- values -->\n).*?(<!-- /values -->)", re.DOTALL)
LINK = re.compile(r"\[([^\]]*)\]\([^)]*\)")


def generated_files() -> dict[Path, str]:
    """Each file with generated parts, as it should be."""
    return {README: readme(), SCHEMA: schema()}


def readme() -> str:
    return TABLE.sub(lambda markers: markers[1] + value_tables() + markers[2], README.read_text(encoding="utf-8"))


def value_tables() -> str:
    lines = []
    for section, values in groupby(described_values(), key=lambda value: value.section):
        lines += [f"### {section}", "", "| Value | Default | Meaning |", "| --- | --- | --- |"]
        lines += [f"| `{value.name}` | {default_cell(value.default_text)} | {value.description} |" for value in values]
        lines.append("")
    return "\n".join(lines)


def default_cell(text: str) -> str:
    return text if text == "unset" else f"`{text}`"


def schema() -> str:
    """The schema with the relay's settings, and with the descriptions of values.yaml, which editors show."""
    whole = json.loads(SCHEMA.read_text(encoding="utf-8"))
    whole["definitions"]["settings"] = settings_schema()
    for value in described_values():
        describe(whole, value.path, LINK.sub(r"\1", value.description))
    return json.dumps(whole, indent=2, ensure_ascii=False) + "\n"


def describe(node: dict[str, Any], path: tuple[str, ...], description: str) -> None:
    for key in path:
        node = node["properties"][key]
    # Draft 7 passes over whatever stands beside a reference, but editors show it.
    node["description"] = description
