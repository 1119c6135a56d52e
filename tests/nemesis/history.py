"""The record of a run: everything that the faults did and the clients saw, on one clock."""

import json
import time
from collections import defaultdict


class History:
    """Events are dictionaries with the seconds since the start in `t` and their kind in `is`. Any thread adds them."""

    def __init__(self):
        self._began = time.monotonic()
        self.events = []
        self.note("began", wall=time.time())

    def now(self):
        return round(time.monotonic() - self._began, 4)

    def note(self, kind, /, **members):
        self.events.append({"t": self.now(), "is": kind, **members})

    def trouble(self, kind, what):
        """Records a finding that needs no further analysis."""
        self.note("trouble", kind=kind, what=what)

    def say(self, text):
        print(f"{self.now():6.1f} {text}", flush=True)

    def save(self, path):
        path.write_text("".join(json.dumps(event) + "\n" for event in self.events))


def read_events(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


def group_by(member, events):
    """Lists the events by their value of `member`. A value that no event has gets an empty list."""
    groups = defaultdict(list)
    for event in events:
        groups[event[member]].append(event)
    return groups
