"""The relay's settings, from the tables in docs/settings.md."""

import re
from typing import Any

from tests.harness.tools import ROOT

TABLE = re.compile(r"<!-- settings -->\n(.*?)<!-- /settings -->", re.DOTALL)
ROW = re.compile(r"^\| `(RELAY_[A-Z0-9_]+)` \| (.*?) \| (.*?) \| .*? \| (.*?) \|$", re.MULTILINE)
INTEGERS = re.compile(r"(\d+) to (\d+)( bytes| seconds| milliseconds| per minute)?")
RATIO = re.compile(r"(\d\.\d) to (\d\.\d)")
CHOICE = re.compile(r"[\w-]+( or [\w-]+){1,2}")

# The spellings that spelling.rs and parse.rs in crates/config/src accept, in lower case.
YES = "t(rue)?|1|y(es)?|on|enabled"
NO = "f(alse)?|0|no?|off|disabled"
DECIMAL = r"[0-9]+(_[0-9]+)*(\.[0-9]*)?(e\+?[0-9]+)?"
SIZE = f"{DECIMAL}( *(b|bytes?|(k|m|g|t)(b|ib?)))?"
TIME_UNIT = "ms(ec)?|milliseconds?|s(ec(ond)?s?)?|m(in(ute)?s?)?|h((ou)?rs?)?|d(ays?)?|w(eeks?)?"
TIME = f"{DECIMAL}|({DECIMAL} *({TIME_UNIT}) *)+"
NUMBERS = {" bytes": SIZE, " seconds": TIME, " milliseconds": TIME}


def settings_schema() -> dict[str, Any]:
    """A JSON schema of the value `settings`. Everything may be text too, and empty, which is unset."""
    table = TABLE.search((ROOT / "docs/settings.md").read_text(encoding="utf-8"))
    properties = {
        name: {"description": f"{meaning}; {accepted}; default {default.strip('`')}", **accepted_schema(name, accepted)}
        for name, default, accepted, meaning in ROW.findall(table[1])
    }
    return {"type": ["object", "null"], "additionalProperties": False, "properties": properties}


def accepted_schema(name: str, accepted: str) -> dict[str, Any]:
    if name == "RELAY_FEDERATION_INSECURE":
        # Only this very word removes the guard.
        return number_schema(["boolean", "integer"], 0, 0, f"true|{any_case(NO)}")
    if accepted == "true or false":
        return number_schema(["boolean", "integer"], 0, 1, any_case(f"{YES}|{NO}"))
    if match := INTEGERS.fullmatch(accepted):
        return number_schema(["integer"], int(match[1]), int(match[2]), any_case(NUMBERS.get(match[3], DECIMAL)))
    if match := RATIO.fullmatch(accepted):
        return number_schema(["number"], float(match[1]), float(match[2]), "[0-9.]+ *%?")
    if CHOICE.fullmatch(accepted):
        return {"enum": [*accepted.split(" or "), ""]}
    if "with commas between" in accepted or "with a comma between" in accepted:
        return {"type": ["string", "array"], "items": {"type": "string"}}
    return {"type": ["string", "number"]}


def number_schema(kinds: list[str], least: float, most: float, pattern: str) -> dict[str, Any]:
    return {"type": [*kinds, "string"], "minimum": least, "maximum": most, "pattern": f"^({pattern})?$"}


def any_case(pattern: str) -> str:
    """The pattern for upper case too, for which JSON schemas have no flag."""
    return re.sub("[a-z]", lambda letter: f"[{letter[0].upper()}{letter[0]}]", pattern)
