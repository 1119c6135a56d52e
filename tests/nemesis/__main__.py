"""Runs nodes under faults, records what their clients see, heals everything, and checks the manual's promises.

The last line is the verdict, and the exit code is 0 only if all holds. README.md lists the faults and the set-ups.
"""

import argparse
import os
import signal
import sys
import threading
import time
import traceback
from pathlib import Path

from tests.harness.history import writer
from tests.harness.tools import installed, javascript, provided
from tests.nemesis import checks
from tests.nemesis.history import History
from tests.nemesis.load import Load
from tests.nemesis.load.busy_vaults import BusyVaults
from tests.nemesis.load.library import UNFIT_FAULTS, Clients, Traffic, running_clients, use_library
from tests.nemesis.load.rust import RustClients, build_program
from tests.nemesis.testbed import disasters, health, schedule
from tests.nemesis.testbed.network import enter_private_namespaces, is_in_private_namespaces
from tests.nemesis.testbed.setups import FEDERATIONS, SETUPS, Plan, Testbed, fewest_nodes, running_testbed
from tests.nemesis.timing import SPREAD_SECONDS

# The load goes on for so long after everything must have settled, so that what is still wrong shows.
CALM_SECONDS = 5


def absolute_path(text):
    return Path(text).resolve()


def argument_parser():
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--setup", choices=SETUPS, default="cluster")
    add("--load", choices=LOADS, default="protocol", help="clients that write frames by hand, only vaults, or a library")
    add("--seed", type=int, default=1, help="fixes the faults and their lengths, and not the timing of the clients")
    add("--seconds", type=int, default=60, help="the time in which faults begin")
    add("--count", type=int, help="instead, run so many faults in quick succession")
    add("--faults", default="all", help="names of faults or their groups, with commas between them")
    add("--every-fault", action="store_true", help="go on after that time until each of these faults has come")
    add("--overlap", action="store_true", help="run a fault of the network and one of a node at the same time")
    add("--skew", type=int, default=0, help="seconds by which the clock of one node is ahead; negative for behind")
    add("--nodes", type=int, help="5 by default, and 7 to 9 in a federation")
    add("--regions", type=int, choices=(2, 3, 4, 5), default=Plan.regions, help="the size of a federation")
    add("--loss", type=float, default=Plan.loss, help="percent of the packets that the lines between regions lose")
    add("--mbit", type=float, default=Plan.mbit, help="Mbit/s in each direction of a line between regions")
    add("--users", type=int, default=0, help="begin on stores that have a history with so many users")
    add("--small-stores", action="store_true", help="give the nodes so little room that blobs keep moving")
    add("--rate", type=int, default=40, help="blobs a second, or requests for the load `vaults`")
    add("--churners", type=int, default=2, help="clients that store, purge and look without a pause")
    add("--messages", type=int, default=10_000, help="small messages of a library, half in each direction")
    add("--files", type=int, default=6, help="files of 20 MB of a library, half in each direction")
    add("--library", type=absolute_path, metavar="FOLDER", help="a built copy of clients/js for the load `library`")
    add("--env", action="append", default=[], metavar="NAME=VALUE", help="a setting for all nodes")
    add("--tolerate", action="append", default=[], metavar="TITLE", help="a finding that does not fail the run")
    add("--keep", type=absolute_path, metavar="FOLDER", help="save the history and the logs there")
    return parser


def plan_of(options):
    """Raises `ValueError` if the options do not fit together."""
    fewest = fewest_nodes(options.setup, options.regions)
    nodes = options.nodes or max(5, fewest)
    if nodes < fewest:
        raise ValueError(f"the set-up {options.setup} needs {fewest} nodes or more")
    if options.regions == 2 and options.load != "vaults":
        raise ValueError(f"the load {options.load} needs three regions or more")
    if options.count is not None and (options.count < 1 or options.overlap or options.every_fault):
        raise ValueError("--count must be above 0, and goes with neither --overlap nor --every-fault")
    if not options.mbit > 0:
        raise ValueError("--mbit must be above 0")
    if not 0 <= options.loss < 100:
        raise ValueError("--loss must be at least 0 and below 100")
    if options.users and options.load in LIBRARIES:
        raise ValueError(f"the load {options.load} waits for empty stores, and so cannot have --users")
    if options.library and not (options.load == "library" and (options.library / "dist/index.js").exists()):
        raise ValueError("--library needs the load library, and a folder with dist/index.js")
    settings = dict(pair.split("=", 1) for pair in options.env)
    if options.load in LIBRARIES:
        # Expired notices count as blobs until they are swept, and the run waits for empty stores.
        settings.setdefault("RELAY_CLEANUP_INTERVAL", "10")
    binary = provided("tools/binary.sh")
    old_binary = provided("with-release.sh", "--print").resolve() if "mixed" in options.setup else None
    lines = {"mbit": options.mbit, "regions": options.regions, "loss": options.loss}
    stores = {"users": options.users, "small_stores": options.small_stores}
    return Plan(binary, options.setup, nodes, options.skew, old_binary, settings, **stores, **lines)


def faults_of(options):
    """Raises `ValueError` for a fault that the set-up or the load does not have. Groups just leave those out."""
    words = options.faults.split(",")
    unfit = UNFIT_FAULTS if options.load in LIBRARIES else {"volume"}
    if options.load == "vaults":
        unfit = unfit | set(schedule.DISASTERS) | {"sabotage"}
    if named := unfit.intersection(words):
        raise ValueError(f"the load {options.load} has no fault {', '.join(sorted(named))}")
    return [name for name in schedule.fault_names(words, options.setup) if name not in unfit]


def record_errors_of_threads(history):
    def record(failure):
        history.trouble("the checker itself failed", "".join(traceback.format_exception(failure.exc_value)))

    threading.excepthook = record


def inflict(testbed: Testbed, faults: list[str], options: argparse.Namespace) -> None:
    if options.count:
        schedule.inflict_in_a_row(testbed, faults, options.seed, options.count)
    else:
        schedule.inflict(testbed, faults, options.seed, options.seconds, options.overlap, options.every_fault)


def exercise(testbed, faults, options):
    load = Load(testbed, options.seed, options.rate, options.churners)
    load.prepare()
    time.sleep(2)
    usage_before = health.measure_usage(testbed.nodes, 5)
    if testbed.is_federation:
        if "restore" in faults:
            disasters.back_up(testbed)
        load.outdate_backup()
    load.start()
    # In a federation, the first fault is to meet names that have only just become established.
    time.sleep(3 * SPREAD_SECONDS if testbed.is_federation else 2)

    inflict(testbed, faults, options)

    calm_until = time.monotonic() + testbed.settle + CALM_SECONDS
    health.heal(testbed)
    time.sleep(max(0, calm_until - time.monotonic()))
    load.stop()
    if options.small_stores:
        health.check_moves(testbed)
    load.visit_everything()
    time.sleep(2)
    health.check_at_rest(testbed, usage_before)


def exercise_vaults(testbed: Testbed, faults: list[str], options: argparse.Namespace) -> None:
    load = BusyVaults(testbed, options.seed, options.rate)
    load.start()
    time.sleep(2)
    inflict(testbed, faults, options)
    calm_from = time.monotonic() + testbed.settle
    health.heal(testbed)
    load.stop()
    time.sleep(max(0, calm_from - time.monotonic()))
    health.check_at_rest(testbed)


def exercise_library(testbed, faults, options):
    traffic = Traffic(options.messages, options.files, options.seconds)
    with running_clients(LIBRARIES[options.load](testbed, traffic)) as clients:
        time.sleep(2)
        inflict(testbed, faults, options)
        calm_from = time.monotonic() + testbed.settle
        health.heal(testbed)
        clients.finish()
    time.sleep(max(0, calm_from - time.monotonic()))
    # The files fill the stores' write buffers, so memory is not compared with that of the start.
    health.check_at_rest(testbed)


LIBRARIES = {"library": Clients, "rust": RustClients}
LOADS = {"protocol": exercise, "vaults": exercise_vaults} | dict.fromkeys(LIBRARIES, exercise_library)


def fetch_programs(options):
    if options.users:
        os.environ["HISTORY_BINARY"] = str(writer())
    if options.setup.endswith("postgres"):
        provided("tools/postgres-programs.sh")
    if options.load == "library":
        if not options.library:
            javascript()
        installed("chromium")
    if options.load == "rust":
        build_program()


def main():
    parser = argument_parser()
    options = parser.parse_args()
    try:
        plan, faults = plan_of(options), faults_of(options)
    except ValueError as error:
        parser.error(str(error))
    if not is_in_private_namespaces():
        fetch_programs(options)
        enter_private_namespaces(options.setup in FEDERATIONS)
    if options.library:
        use_library(options.library)
    print(f"Testing {plan.binary}.", flush=True)
    # An exit ends the nodes, which the default action of the signal would leave running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    history = History()
    record_errors_of_threads(history)
    with running_testbed(plan, history, options.keep) as testbed:
        LOADS[options.load](testbed, faults, options)
    violations = checks.report(history.events, options.tolerate)
    print(f"{options.setup}, seed {options.seed}, {options.faults}: {checks.verdict(violations)}")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
