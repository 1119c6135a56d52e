"""Prints the figures and the verdict of a run, also of one that is still going on."""

import argparse
import sys
from collections import Counter
from pathlib import Path
from statistics import median

from tests.soak import verdict
from tests.soak.figures import FIGURES, Figure
from tests.soak.samples import SERVICES, STEADY, Sample, between, read, series

WINDOW_SECONDS = 600
SHOWN_ERRORS = 10
BARS = "▁▂▃▄▅▆▇█"
CHART_COLUMNS = 12
PROGRESS = {f"{STEADY} {name}" for name in ("memory", "open files", "runtime_tasks", "disk")} | {"vault p50"}


def progress(sample: Sample) -> str:
    figures = [figure for figure in FIGURES if figure.name in PROGRESS]
    parts = [f"{figure.name} {figure.unit.show(sample.values.get(figure.name))}" for figure in figures]
    return f"{sample.seconds / 60:3.0f} min: " + ", ".join(parts).replace(f"{STEADY} ", "")


def show(path: Path) -> int:
    """Returns the exit code of the run."""
    samples = read(path)
    if any(sample.values for sample in samples):
        _show_figures(samples)
        _show_traffic(samples)
    if failures := verdict.failures(samples):
        print(*(f"FAILED: {failure}" for failure in failures), sep="\n")
        return 1
    if verdict.is_long_enough(samples):
        print("Passed: no figure has grown beyond its budget.")
    else:
        print(f"Passed, but GROWTH WAS NOT JUDGED: that needs {verdict.SHORTEST_JUDGED_SECONDS} seconds.")
    return 0


def _show_figures(samples: list[Sample]) -> None:
    end = samples[-1].seconds
    window = WINDOW_SECONDS if end >= 2 * WINDOW_SECONDS else end / 2
    print(f"\nMedians of the first and the last {window:.0f} of {end:.0f} seconds, and the rise after the warm-up:\n")
    _show_row("figure", ["first", "last", "rise", "budget"], "over time")
    for figure in FIGURES:
        if figure.name.startswith("database") and not series(samples, figure.name):
            continue
        values = [_median(samples, figure, 0, window), _median(samples, figure, end - window, end)]
        grown = verdict.growth(samples, figure)
        judged = [figure.unit.show(grown.rise), figure.unit.show(grown.allowed)] if grown else ["", ""]
        _show_row(figure.name, [*map(figure.unit.show, values), *judged], _chart(samples, figure))


def _show_traffic(samples: list[Sample]) -> None:
    print(f"\nExchanges, during {verdict.restarts(samples):.0f} restarts:\n")
    outcomes = ["done", "failed"]
    _show_row("service", outcomes)
    for service in SERVICES:
        totals = [sum(series(samples, f"{service} {outcome}")) for outcome in outcomes]
        _show_row(service, [f"{total:.0f}" for total in totals])
    errors: Counter[str] = Counter()
    for sample in samples:
        errors.update(sample.errors)
    print()
    for message, count in errors.most_common(SHOWN_ERRORS):
        print(f"{count:5} times {message:.108}")


def _show_row(name: str, cells: list[str], chart: str = "") -> None:
    print(f"{name:30}", *(f"{cell:>11}" for cell in cells), "", chart)


def _median(samples: list[Sample], figure: Figure, start: float, end: float) -> float | None:
    values = series(between(samples, start, end), figure.name)
    return median(values) if values else None


def _chart(samples: list[Sample], figure: Figure) -> str:
    """Draws the medians of equal parts of the run, on a scale from zero to the highest one."""
    step = samples[-1].seconds / CHART_COLUMNS
    medians = [_median(samples, figure, column * step, (column + 1) * step) for column in range(CHART_COLUMNS)]
    highest = max(value or 0 for value in medians) or 1
    return "".join(" " if value is None else BARS[round(value / highest * (len(BARS) - 1))] for value in medians)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("samples", type=Path, help="the samples.jsonl of a run")
    sys.exit(show(parser.parse_args().samples))
