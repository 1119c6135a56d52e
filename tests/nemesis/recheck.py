"""Checks a history again that a run with `--keep` has saved."""

import argparse
import sys
from pathlib import Path

from tests.nemesis import checks
from tests.nemesis.history import read_events

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("history", type=Path)
    parser.add_argument("--examples", type=int, default=2, help="how many of each finding to print")
    options = parser.parse_args()
    violations = checks.report(read_events(options.history), examples=options.examples)
    print(checks.verdict(violations))
    sys.exit(1 if violations else 0)
