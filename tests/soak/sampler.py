"""Reads what the nodes and the database use, from the kernel, the disk and the metrics."""

import os
import re
from collections import Counter
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

from tests.harness.database import Database
from tests.soak.nodes import TlsNode

DATABASE_FIGURES = {
    "database disk": "pg_database_size(current_database())",
    "database logs": "(SELECT sum(size) FROM pg_ls_waldir())",
    "database connections": "(SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend')",
}
# These are RocksDB's write-ahead logs, its manifest and its text log. Each grows to a fixed size and then starts anew.
STORE_LOG = re.compile(r"\d+\.log|MANIFEST-\d+|LOG.*")
STORE_TABLES = (".sst", ".blob")


def sample_node(node: TlsNode) -> dict[str, float]:
    """Returns nothing while the node restarts, and raises an error if it has died by itself."""
    if not node.lock.acquire(blocking=False):
        return {}
    try:
        node.process.check_runs()
        values: dict[str, float] = {"restarts": node.restarts, **_disk(node.data)}
        # The next sample finds a node that is dying now, and the verdict one that has stopped answering.
        with suppress(OSError, HTTPException, KeyError):
            values |= _process(Path(f"/proc/{node.process.pid}"))
            values |= _gauges(node.metrics())
        return {f"{node.name} {name}": value for name, value in values.items()}
    finally:
        node.lock.release()


def sample_database(database: Database) -> dict[str, float]:
    row = database.execute("SELECT " + ", ".join(DATABASE_FIGURES.values()))
    return dict(zip(DATABASE_FIGURES, map(float, row.split("|")), strict=True))


def _process(folder: Path) -> dict[str, float]:
    """Memory leaves out the pages of the binary, which the kernel loads and drops as it likes."""
    lines = re.findall(r"^(\w+):\s+(\d+)", (folder / "status").read_text(), re.MULTILINE)
    status = {name: int(value) for name, value in lines}
    files = Counter({"open files": 0, "open tables": 0})
    for descriptor in (folder / "fd").iterdir():
        with suppress(FileNotFoundError):
            files["open tables" if descriptor.readlink().suffix in STORE_TABLES else "open files"] += 1
    return {"memory": (status["RssAnon"] + status["VmSwap"]) * 1024, "threads": status["Threads"], **files}


def _disk(data: Path) -> Counter[str]:
    sizes = Counter({"disk": 0, "logs": 0})
    for folder, _, names in os.walk(data):
        for name in names:
            # A compaction may delete the file meanwhile.
            with suppress(FileNotFoundError):
                sizes["logs" if STORE_LOG.fullmatch(name) else "disk"] += Path(folder, name).stat().st_size
    return sizes


def _gauges(metrics: str) -> dict[str, float]:
    """Returns all gauges without labels. Those that the verdict ignores help to find the cause of a leak."""
    gauges = re.findall(r"^# TYPE waystation_(\w+) gauge\nwaystation_\1 ([\d.e+]+)$", metrics, re.MULTILINE)
    return {name: float(value) for name, value in gauges}
