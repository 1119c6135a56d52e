"""Decides from the samples whether a run has failed.

After the warm-up everything that is bounded is full. The rest of the run has three equal parts, and a figure grows if
its floor in the last part is above that in the first by more than its budget. The floor is the lowest decile: bursts,
garbage that waits for a compaction, and other work on the machine raise the peaks, while a leak raises the floor.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from tests.soak.figures import FIGURES, Figure, Unit
from tests.soak.samples import NODES, REFERENCE, SERVICES, Sample, between, quantile, series

# The longest lifetime that no setting shortens, and that the load depends on, is ten minutes: a TURN allocation's.
WARM_UP_SECONDS = 900
SHORTEST_JUDGED_SECONDS = 1800
FLOOR = 0.1
STALL_SECONDS = 60
# Restarts fail the visits that they interrupt.
FAILURES_PER_RESTART = 6
FAILED_SHARE = 0.001


@dataclass(frozen=True)
class Growth:
    rise: float
    allowed: float


def is_long_enough(samples: list[Sample]) -> bool:
    return samples[-1].seconds >= SHORTEST_JUDGED_SECONDS


def growth(samples: list[Sample], figure: Figure) -> Growth | None:
    """Returns None if the figure has no budget, if the run is too short, or if most samples of a part lack it."""
    if not figure.budget or not is_long_enough(samples):
        return None
    end = samples[-1].seconds
    length = (end - WARM_UP_SECONDS) / 3
    parts = between(samples, WARM_UP_SECONDS, WARM_UP_SECONDS + length), between(samples, end - length, end)
    if any(len(series(part, figure.name)) <= len(part) / 2 for part in parts):
        return None

    def floors(name: str) -> list[float]:
        return [quantile(series(part, name), FLOOR) for part in parts]

    before, after = floors(figure.name)
    bindings_before, bindings_after = floors("key bindings")
    limit = before * (1 + figure.budget.share) + figure.budget.fixed
    limit += figure.budget.per_binding * (bindings_after - bindings_before)
    if figure.unit is Unit.SECONDS:
        # A machine that was busy during all of the last part has raised the floor of the reference too.
        reference_before, reference_after = floors(f"{REFERENCE} p50")
        limit *= max(1, reference_after / reference_before)
    return Growth(after - before, limit - before)


def restarts(samples: list[Sample]) -> float:
    return sum(max(series(samples, f"{node} restarts"), default=0) for node in NODES)


def failures(samples: list[Sample]) -> list[str]:
    """Returns a sentence for each reason why the run has failed."""
    found = [sample.fault for sample in samples if sample.fault]
    if not any(sample.values for sample in samples):
        return found or ["there are no samples"]
    for service in SERVICES:
        found += _check_service(samples, service)
    for figure in FIGURES:
        found += _check_figure(samples, figure)
    return found


def _check_service(samples: list[Sample], service: str) -> Iterator[str]:
    times = [sample.seconds for sample in samples if sample.values.get(f"{service} done")]
    for since, until in pairwise([0, *times, samples[-1].seconds]):
        if until - since > STALL_SECONDS or not times:
            yield f"{service} made no progress from second {since:.0f} to {until:.0f}"
    done, failed = (sum(series(samples, f"{service} {outcome}")) for outcome in ("done", "failed"))
    # The last restart may have begun without being counted yet.
    if failed > FAILURES_PER_RESTART * (restarts(samples) + 1) + FAILED_SHARE * done:
        yield f"{service} failed {failed:.0f} times, which the restarts do not explain"


def _check_figure(samples: list[Sample], figure: Figure) -> Iterator[str]:
    values, show = series(samples, figure.name), figure.unit.show
    if not values:
        if not figure.is_optional:
            yield f"{figure.name} was never measured"
        return
    if figure.ceiling is not None and max(values) > figure.ceiling:
        yield f"{figure.name} reached {show(max(values))}, and its ceiling is {show(figure.ceiling)}"
    if figure.budget and is_long_enough(samples):
        grown = growth(samples, figure)
        if grown is None:
            yield f"{figure.name} was measured too rarely to be judged"
        elif grown.rise > grown.allowed:
            yield f"{figure.name} grew by {show(grown.rise)}, and its budget is {show(grown.allowed)}"
