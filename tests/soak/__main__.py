"""Uses all services of three nodes for a long time, and fails if anything keeps growing. See README.md."""

import argparse
import math
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from subprocess import SubprocessError, check_call

from tests.harness.database import running_database
from tests.harness.tools import ROOT, provided
from tests.harness.until import until
from tests.soak import samples, summary
from tests.soak.nodes import START_SECONDS, TlsNode, restart_in_turn, running_nodes
from tests.soak.sampler import sample_database, sample_node
from tests.soak.traffic.blobs import BlobVisits, OfflineBlobVisits
from tests.soak.traffic.calls import CallVisits
from tests.soak.traffic.neighbours import run_neighbours
from tests.soak.traffic.peers import run_peers
from tests.soak.traffic.reference import run_reference
from tests.soak.traffic.tally import Tally
from tests.soak.traffic.vaults import VaultVisits
from tests.soak.traffic.visits import Resident, Traffic

SAMPLES_FILE = "samples.jsonl"
SAMPLE_SECONDS = 10
SAMPLES_PER_LINE = 6
MIN_SAMPLES = 5
# Each of the two nodes then lives for longer than the six minutes after which it first deletes expired records.
RESTART_SECONDS = 225
ZERO_WITHOUT_CLIENTS = (
    "edge_websockets", "edge_queued_bytes", "vault_sockets", "vault_agent_sockets", "mailbox_sessions",
    "p2p_connections", "p2p_reservations", "p2p_circuits", "transit_bytes", "transit_waiting",
)  # fmt: skip


def positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise ValueError(text)
    return float(text)


def setting(text: str) -> tuple[str, str]:
    name, value = text.split("=", 1)
    return name, value


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--store", choices=("rocksdb", "postgres"), default="rocksdb")
    add("--seconds", type=positive, default=3600, help="duration of the load [3600]")
    # At a lower rate RocksDB's smallest cache is still filling after the warm-up, which looks like a leak.
    add("--rate", type=positive, default=3, help="multiplies the speed of all clients [3]")
    add("--out", type=Path, help="a new folder for samples, logs and data directories [a temporary one]")
    add("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a setting of all nodes")
    options = parser.parse_args()
    if options.out and options.out.exists():
        parser.error(f"{options.out} exists already; specify a new folder")
    return options


@contextmanager
def running_jobs(traffic: Traffic, folder: Path, seconds: float) -> Iterator[list[Future[None]]]:
    """Runs the clients and the restarts until the `with` block ends. A job ends earlier only by an error."""
    work: list[Callable[[], None]] = [
        *(VaultVisits(traffic, resident).run for resident in Resident),
        *(BlobVisits(traffic, resident).run for resident in Resident),
        OfflineBlobVisits(traffic, Resident.NOBODY).run,
        CallVisits(traffic, Resident.NOBODY).run,
        CallVisits(traffic, Resident.SENDER).run,
        partial(run_peers, traffic, folder / "ca.pem"),
        partial(run_neighbours, traffic),
        partial(run_reference, traffic, folder),
    ]
    with ThreadPoolExecutor(len(work) + 1) as threads:
        try:
            jobs = [threads.submit(run) for run in work]
            # The clients of libp2p need seconds to start, which would be most of a short run.
            until("all services work", lambda: traffic.tally.has_all_services() or has_failed(jobs), START_SECONDS)
            # A short run has restarts too.
            jobs.append(threads.submit(restart_in_turn, traffic.nodes, min(RESTART_SECONDS, seconds / 4), traffic.stop))
            yield jobs
        finally:
            traffic.stop.set()
    for job in jobs:
        job.result()


def has_failed(jobs: list[Future[None]]) -> bool:
    return any(job.done() for job in jobs)


def wait_for_zero(node: TlsNode, gauge: str) -> None:
    node.process.check_runs()
    until(f"{gauge} of {node.name} is 0 after all clients have left", lambda: node.metric(f"waystation_{gauge}") == 0)


def soak(options: argparse.Namespace, folder: Path) -> None:
    settings, original = dict(options.set), provided("tools/binary.sh")
    print(f"Testing {original}.", flush=True)
    check_call(["make", "--silent", "tests/interop/node_modules/.package-lock.json"], cwd=ROOT)
    with ExitStack() as running:
        # Restarts use a copy, because a build may replace the binary during the run.
        binary = Path(shutil.copy(original, folder / "waystation"))
        running.callback(binary.unlink)
        database = running.enter_context(running_database()) if options.store == "postgres" else None
        if database:
            settings |= database.settings
        nodes = running.enter_context(running_nodes(binary, folder, settings))
        traffic = Traffic(nodes, options.rate, Tally(), threading.Event())
        with running_jobs(traffic, folder, options.seconds) as jobs:
            for number, seconds in enumerate(ticks(options.seconds, jobs), 1):
                sample = traffic.tally.take(seconds)
                for node in nodes:
                    sample.values |= sample_node(node)
                if database:
                    sample.values |= sample_database(database)
                samples.append(folder / SAMPLES_FILE, sample)
                if number % SAMPLES_PER_LINE == 0:
                    print(summary.progress(sample), flush=True)
        for node in nodes:
            for gauge in ZERO_WITHOUT_CLIENTS:
                wait_for_zero(node, gauge)


def ticks(duration: float, jobs: list[Future[None]]) -> Iterator[float]:
    """Yields the time whenever a sample is due, until the run is over or a job has failed."""
    interval = min(SAMPLE_SECONDS, duration / MIN_SAMPLES)
    began, seconds = time.monotonic(), 0.0
    while seconds < duration and not has_failed(jobs):
        elapsed = time.monotonic() - began
        time.sleep(max(0, min(interval - elapsed % interval, duration - elapsed)))
        seconds = time.monotonic() - began
        yield seconds


def main() -> int:
    options = parse_options()
    folder = (options.out or Path(tempfile.mkdtemp(prefix="waystation-soak-"))).resolve()
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / SAMPLES_FILE
    path.touch()
    print(f"Samples and logs are in {folder}.", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        soak(options, folder)
    except (OSError, RuntimeError, SubprocessError, KeyboardInterrupt) as error:
        seconds = max((sample.seconds for sample in samples.read(path)), default=0)
        samples.append(path, samples.Sample(seconds, fault=str(error) or "the run was interrupted"))
    return summary.show(path)


if __name__ == "__main__":
    sys.exit(main())
