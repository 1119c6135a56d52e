"""Generated files are up to date, and every value is described and known to the schema."""

import json

from check import Check
from described import described_values, undescribed_values
from generated import SCHEMA, schema

# For charts that have this one as a dependency.
OF_PARENT_CHARTS = {("enabled",), ("global",)}


def up_to_date() -> None:
    assert SCHEMA.read_text(encoding="utf-8") == schema(), "the schema must be made anew; type: scripts/chart.sh update"


def all_described() -> None:
    missing = undescribed_values()
    assert not missing, f"write a comment that begins with -- above {', '.join(missing)} in values.yaml"


def schema_has_no_others() -> None:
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


CHECKS = [
    Check("the schema is up to date", up_to_date),
    Check("every value is described", all_described),
    Check("the schema has no values that there are not", schema_has_no_others),
]
