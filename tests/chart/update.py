"""Writes the parts of the chart's schema that are made from other files."""

import json
import re
from typing import Any

from tests.chart.described import described_values
from tests.chart.helm import CHART
from tests.chart.settings import settings_schema

SCHEMA = CHART / "values.schema.json"
LINK = re.compile(r"\[([^\]]*)\]\([^)]*\)")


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


if __name__ == "__main__":
    SCHEMA.write_text(schema(), encoding="utf-8")
