"""The names of the faults, and the order and lengths that a seed gives them."""

import itertools
import math
import random
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.nemesis.history import History
from tests.nemesis.testbed import disasters, network_faults, node_faults, outages
from tests.nemesis.testbed.setups import DATABASE_CLUSTERS, FEDERATIONS, TWO_DATABASES, Testbed

NETWORK = ["halves", "isolate", "bridge", "pair", "oneway", "udp", "tcp", "loss", "flap"]
DATABASE = ["database_some", "database_all", "database_split"]
OUTAGES = ["database_silent", "database_crash", "database_crash_both"]
REGIONS = ["regions", "regions_isolate", "regions_reset", "regions_congested", "regions_oneway", "regions_some"]
PROCESS = ["kill", "kill2", "pause", "drain", "blackout"]
MEMBERS = ["join", "leave"]
DISASTERS = ["rebuild", "restore"]
CUTS = NETWORK + DATABASE + OUTAGES + REGIONS

LENGTHS = [1, 2.5, 4, 6, 9, 13, 19]
PAUSES = [0.3, 1, 2, 4, 7]
# Nothing more happens while these last, so they are kept short.
LONGEST = {"join": 0, "leave": 0, "grow": 0, "blackout": 2.5, "rebuild": 9, "restore": 9}

Turn = tuple[str, float, float, random.Random]


def fault_names(words, setup):
    """Expands the names of groups, and raises `ValueError` for a fault that this set-up does not have."""
    database = DATABASE + ([*OUTAGES, "kill_users"] if setup == TWO_DATABASES else [])
    own = (database if setup in DATABASE_CLUSTERS else []) + (REGIONS if setup in FEDERATIONS else [])
    # The set-up's own cuts are listed twice, so that a short run has some.
    everything = NETWORK + own * 2 + PROCESS + MEMBERS + ["wipe"] + (DISASTERS if setup in FEDERATIONS else [])
    # Only a node with its own store has a volume to miss, and with PostgreSQL sabotage finds no blob to delete.
    has_disks = DATABASE_CLUSTERS.get(setup) != "main"
    everything += ["volume"] if has_disks else []
    groups = {"network": NETWORK, "database": database, "between": REGIONS, "process": PROCESS, "members": MEMBERS}
    groups |= {"disasters": DISASTERS, "all": everything}
    known = {*everything, "grow", "none", *(["sabotage"] if has_disks else [])}
    names = [name for word in words for name in groups.get(word, [word])]
    if unknown := sorted(set(names) - known):
        raise ValueError(f"the set-up {setup} has no fault {', '.join(unknown)}")
    return names


def inflict(testbed, names, seed, seconds, overlap=False, every_fault=False):
    """Begins faults for so many seconds, and returns when the last is over.

    With `overlap`, the faults of the network and those of nodes run side by side. A region of the old release is
    upgraded after a third of the time, and rolled back after another. With `every_fault`, the last part goes on until
    each fault has come.
    """
    cuts, others = [name for name in names if name in CUTS], [name for name in names if name not in CUTS]
    lanes = [lane for lane in (cuts, others) if lane] if overlap else [names]
    turns, numbers = [_turns(lane, seed) for lane in lanes], itertools.count()
    rolls = ["roll_up", "roll_back"] if testbed.old_cluster else []
    share = seconds / (len(rolls) + 1)
    for name in rolls:
        _run_lanes(testbed, turns, numbers, share, set())
        with _recorded(testbed.history, name, next(numbers)), getattr(node_faults, name)(testbed) as description:
            testbed.history.say(f"{name} {description}")
    _run_lanes(testbed, turns, numbers, share, set(names) if every_fault else set())


def inflict_in_a_row(testbed: Testbed, names: list[str], seed: int, count: int) -> None:
    """Runs so many faults, each as short as it can be."""
    turns = ((name, 0, min(pause, 1), rng) for name, _, pause, rng in _turns(names, seed))
    _run_lane(testbed, itertools.islice(turns, count), lambda: math.inf, itertools.count())


def _run_lanes(
    testbed: Testbed, lanes: list[Iterator[Turn]], numbers: Iterator[int], seconds: float, required: set[str]
) -> None:
    deadline = time.monotonic() + seconds

    def seconds_left() -> float:
        begun = {event["fault"] for event in testbed.history.events if event["is"] == "fault"}
        # A lane that has failed brings no more faults, so the others must not wait for them.
        is_waiting = required - begun and all(thread.is_alive() or not thread.ident for thread in threads)
        return math.inf if is_waiting else deadline - time.monotonic()

    threads = [
        threading.Thread(target=_run_lane, args=(testbed, turns, seconds_left, numbers), daemon=True) for turns in lanes
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def _turns(names, seed):
    """Yields a fault, its length, the pause after it, and its source of choices. All come up before one is repeated."""
    rng = random.Random(f"{seed} {names}")
    while True:
        for name in rng.sample(names, len(names)):
            length = min(rng.choice(LENGTHS), LONGEST.get(name, max(LENGTHS)))
            yield name, length, rng.choice(PAUSES), random.Random(rng.random())


def _run_lane(testbed, turns, seconds_left, numbers):
    history = testbed.history
    while seconds_left() > 0 and (turn := next(turns, None)):
        name, length, pause, rng = turn
        modules = ((OUTAGES, outages), (CUTS, network_faults), (DISASTERS, disasters))
        fault = getattr(next((module for names, module in modules if name in names), node_faults), name)
        with _recorded(history, name, next(numbers)), fault(testbed, rng) as description:
            history.say(f"{name} {description}")
            time.sleep(length)
        time.sleep(max(0, min(pause, seconds_left())))


@contextmanager
def _recorded(history: History, name: str, number: int) -> Iterator[None]:
    history.note("fault", fault=name, number=number)
    yield
    history.note("fault-over", number=number)
    history.say(f"{name} is over")
