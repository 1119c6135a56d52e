"""Measures three nodes whose stores have many users. docs/performance.md describes the parts, and has the figures."""

import argparse
import asyncio
import gc
import resource
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from tests.harness.history import REAL_KEYS
from tests.harness.tools import provided
from tests.population import parts
from tests.population.cluster import SETUPS, Cluster, Cost

PARTS = ("erasures", "costs", "purges", "backlogs", "pushes")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--setup", choices=SETUPS, default=SETUPS[0])
    parser.add_argument("--parts", choices=PARTS, nargs="+", default=PARTS, help="`purges` needs root")
    parser.add_argument("--beside", type=Path, metavar="BINARY", help="compare the costs with this optimised release")
    options = parser.parse_args()
    if min(options.users) < REAL_KEYS:
        parser.error(f"--users must be at least {REAL_KEYS}")
    if options.beside and options.setup == "postgres":
        parser.error("--beside needs stores that it can copy, and so does not work with PostgreSQL")
    return options


async def costs_of_release(cluster: Cluster, release: Path) -> dict[str, Cost]:
    """Runs the release on a copy of the stores."""
    print(f"  {release}:")
    stores = [cluster.folder / node.name for node in cluster.nodes[:3]]
    copies = [shutil.copytree(store, store.with_suffix(".copy")) for store in stores]
    binary, cluster.binary = cluster.binary, release
    await cluster.start_all()
    costs = await parts.costs(cluster)
    cluster.kill_all()
    cluster.binary, cluster.peak_mib = binary, 0
    for store, copy in zip(stores, copies, strict=True):
        shutil.rmtree(store)
        copy.rename(store)
    return costs


async def measure(cluster: Cluster, users: int, options: argparse.Namespace) -> None:
    begun = time.monotonic()
    cluster.write_history(users, purges=max(100_000, users // 10))
    print(f"{users:,} users, {options.setup}, written in {time.monotonic() - begun:.0f} s")
    service = await cluster.push_service.serve()
    old = await costs_of_release(cluster, options.beside.resolve()) if options.beside else {}
    before = cluster.cost()
    await cluster.start_all()
    print(f"  {cluster.binary}:\n  the first start: {cluster.cost().since(before)}")
    if "erasures" in options.parts:
        await parts.erasures(cluster)
    if "costs" in options.parts:
        for name, new in (await parts.costs(cluster)).items():
            if name in old:
                frames, seconds = old[name].frames / new.frames, old[name].seconds / new.seconds
                print(f"  a {name} took the release {frames:.0f} times the frames and {seconds:.1f} times the CPU time")
    if "purges" in options.parts:
        await parts.purges(cluster)
    if "backlogs" in options.parts:
        await parts.backlogs(cluster)
    if "pushes" in options.parts:
        await parts.pushes(cluster, users)
    cluster.kill_all()
    service.close()
    print(f"  the most memory that a node had: {cluster.peak_mib} MiB")


def main() -> None:
    options = arguments()
    # An exit ends the nodes, which the default action of the signal would leave running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    # A collection among so many clients stops them all, which would count as a wait for the nodes.
    gc.disable()
    for users in options.users:
        with (
            tempfile.TemporaryDirectory(prefix="waystation-population-") as folder,
            Cluster(options.setup, Path(folder), provided("tools/binary.sh")) as cluster,
        ):
            asyncio.run(measure(cluster, users, options))


if __name__ == "__main__":
    main()
