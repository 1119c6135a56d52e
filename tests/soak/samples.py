"""The samples of a run, which are all that the verdict and the report need. Their file has one on each line."""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

STEADY = "steady"
NODES = (STEADY, "second", "third")
SERVICES = ("vault", "blob", "offline-blob", "circuit", "rendezvous", "turn")
REFERENCE = "reference"


@dataclass
class Sample:
    """The state after `seconds` of load.

    `values` has names such as "steady memory", and lacks those that are unknown. `errors` counts the failures of
    clients since the previous sample, by their message. `fault` says why the run failed at this point.
    """

    seconds: float
    values: dict[str, float] = field(default_factory=dict)
    errors: dict[str, int] = field(default_factory=dict)
    fault: str | None = None


def append(path: Path, sample: Sample) -> None:
    with path.open("a") as file:
        file.write(json.dumps(asdict(sample)) + "\n")


def read(path: Path) -> list[Sample]:
    """Leaves out an incomplete last line, so that the file can be read during the run."""
    return [Sample(**json.loads(line)) for line in path.read_text().split("\n")[:-1]]


def between(samples: list[Sample], start: float, end: float) -> list[Sample]:
    return [sample for sample in samples if start < sample.seconds <= end]


def series(samples: list[Sample], name: str) -> list[float]:
    return [sample.values[name] for sample in samples if name in sample.values]


def quantile(values: Sequence[float], share: float) -> float:
    return sorted(values)[int(share * len(values))]
