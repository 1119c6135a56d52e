"""Writes the generated parts of the chart's schema."""

from generated import SCHEMA, schema

SCHEMA.write_text(schema(), encoding="utf-8")
