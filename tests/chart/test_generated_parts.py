"""Generated files are up to date, and every value is described and known to the schema."""

import json

from tests.chart.described import described_values, undescribed_values
from tests.chart.update import SCHEMA, schema

# For charts that have this one as a dependency.
OF_PARENT_CHARTS = {("enabled",), ("global",)}


def test_the_schema_is_up_to_date():
    assert SCHEMA.read_text(encoding="utf-8") == schema(), "type: scripts/python.sh -m tests.chart.update"


def test_every_value_is_described():
    missing = undescribed_values()
    assert not missing, f"write a comment that begins with -- above {', '.join(missing)} in values.yaml"


def test_the_schema_has_no_other_values():
    """The other way round, Helm itself refuses the defaults."""
    described = {value.path for value in described_values()}

    def unknown_names(node: dict, path: tuple[str, ...]) -> list[str]:
        if path in described or path in OF_PARENT_CHARTS:
            return []
        children = node.get("properties")
        if not children:
            return [".".join(path)]
        return [name for key, child in children.items() for name in unknown_names(child, (*path, key))]

    found = unknown_names(json.loads(SCHEMA.read_text(encoding="utf-8")), ())
    assert not found, f"values.schema.json has what values.yaml has not: {', '.join(found)}"
