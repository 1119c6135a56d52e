"""The figures of the report, and how far each may rise after the warm-up."""

from dataclasses import dataclass
from enum import Enum

from tests.soak.samples import NODES, REFERENCE, SERVICES, STEADY

MIB = 1 << 20


class Unit(Enum):
    COUNT = "count"
    BYTES = "bytes"
    SECONDS = "seconds"

    def show(self, value: float | None) -> str:
        if value is None:
            return "unknown"
        if self is Unit.BYTES:
            return f"{value / MIB:.1f} MiB"
        return f"{value * 1000:.2f} ms" if self is Unit.SECONDS else f"{value:.0f}"


@dataclass(frozen=True)
class Budget:
    """The allowed rise is a `fixed` amount, a `share` of the earlier level, and an amount for each new key binding."""

    fixed: float
    share: float = 0
    per_binding: float = 0


@dataclass(frozen=True)
class Figure:
    """A value of the samples. One without a `budget` and a `ceiling` is only reported."""

    name: str
    unit: Unit = Unit.COUNT
    budget: Budget | None = None
    ceiling: float | None = None
    # Older binaries lack a gauge, and a run on RocksDB has no database. Any other figure fails if it is missing.
    is_optional: bool = False


# These gauges count what clients leave behind for a while. They show a leak that is too small to see in the memory.
TABLES = (
    "vault_records", "mailbox_blobs", "cluster_index_entries", "presence_entries", "p2p_registrations",
    "turn_allocations",
)  # fmt: skip

FIGURES = [
    # Key bindings are on disk, so they excuse no memory.
    Figure(f"{STEADY} memory", Unit.BYTES, Budget(2 * MIB)),
    Figure(f"{STEADY} open files", budget=Budget(8)),
    Figure(f"{STEADY} open tables", budget=Budget(12)),
    Figure(f"{STEADY} threads", budget=Budget(3)),
    Figure(f"{STEADY} runtime_tasks", budget=Budget(12), is_optional=True),
    *(Figure(f"{STEADY} {gauge}", budget=Budget(8, share=0.1)) for gauge in TABLES),
    *(Figure(f"{node} memory", Unit.BYTES) for node in NODES[1:]),
    *(Figure(f"{node} disk", Unit.BYTES, Budget(MIB, per_binding=200)) for node in NODES),
    # crates/store/src/rocks/options.rs allows 64 MiB of write-ahead logs, 16 of manifest, and 16 of text.
    *(Figure(f"{node} logs", Unit.BYTES, ceiling=96 * MIB) for node in NODES),
    Figure("database disk", Unit.BYTES, Budget(MIB, per_binding=400), is_optional=True),
    # This is PostgreSQL's default of max_wal_size.
    Figure("database logs", Unit.BYTES, ceiling=1024 * MIB, is_optional=True),
    # Each node opens up to eight as it needs them, and the sampler has one.
    Figure("database connections", ceiling=8 * len(NODES) + 1, is_optional=True),
    Figure("key bindings"),
    # Other work on the machine delays many exchanges, but a node that has become slow delays the fastest ones too.
    *(Figure(f"{service} p10", Unit.SECONDS, Budget(0.0002, share=0.5)) for service in SERVICES),
    *(Figure(f"{service} p{percent}", Unit.SECONDS) for percent in (50, 99) for service in SERVICES),
    Figure(f"{REFERENCE} p50", Unit.SECONDS),
]
