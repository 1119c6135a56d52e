"""The verdict tells leaks from bounded things that fill, in runs whose figures are functions of the time."""

import re
from collections.abc import Callable

import pytest

from tests.soak import summary
from tests.soak.figures import FIGURES, MIB
from tests.soak.samples import SERVICES, Sample, append
from tests.soak.verdict import failures

HOUR = 3600
Curves = dict[str, Callable[[int], float | None]]


def run(curves: Curves, seconds: int = HOUR) -> list[Sample]:
    """Returns a healthy run, but for these figures. None stands for a value that is unknown."""
    flat = {figure.name: 1.0 for figure in FIGURES} | {f"{service} done": 10.0 for service in SERVICES}
    samples = []
    for now in range(10, seconds + 1, 10):
        values = flat | {name: curve(now) for name, curve in curves.items()}
        samples.append(Sample(now, {name: value for name, value in values.items() if value is not None}))
    return samples


def passes(curves: Curves) -> None:
    assert failures(run(curves)) == []


def fails(reason: str, curves: Curves, seconds: int = HOUR) -> None:
    found = failures(run(curves, seconds))
    assert len(found) == 1
    assert reason in found[0]


def test_a_cache_that_fills_during_the_warm_up_passes():
    passes({"steady memory": lambda now: min(now, 850) * MIB})


def test_a_small_leak_fails_however_large_the_process_is():
    fails("steady memory grew", {"steady memory": lambda now: 500 * MIB + 1500 * now})


def test_a_table_that_doubles_ever_more_rarely_fails():
    fails("steady memory grew", {"steady memory": lambda now: 2048 << now.bit_length()})


def test_a_burst_at_the_end_passes():
    passes({"steady open files": lambda now: 900 if now > HOUR - 300 else 60})


def test_one_file_task_or_thread_in_two_minutes_fails():
    for name in ("steady open files", "steady runtime_tasks", "steady threads"):
        fails(f"{name} grew", {name: lambda now: 60 + now // 120})


def test_garbage_passes_only_if_compactions_remove_all_of_it():
    passes({"second disk": lambda now: now % 400 * 20_000})
    fails("second disk grew", {"second disk": lambda now: now % 400 * 20_000 + 2000 * now})


def test_key_bindings_excuse_their_own_size_on_disk_and_no_memory():
    bindings: Curves = {"key bindings": lambda now: 100 * now}
    passes(bindings | {"steady disk": lambda now: 115 * 100 * now})
    fails("steady disk grew", bindings | {"steady disk": lambda now: 300 * 100 * now})
    fails("steady memory grew", bindings | {"steady memory": lambda now: 32 * 100 * now})


def test_logs_may_grow_up_to_their_ceiling():
    passes({"steady logs": lambda now: 60 * MIB * now / HOUR})
    fails("steady logs reached", {"steady logs": lambda now: 100 * MIB * now / HOUR})


def test_a_service_that_slows_down_fails():
    fails("blob p10 grew", {"blob p10": lambda now: 0.001 + 0.01 * now / HOUR})


def test_a_machine_that_becomes_busy_excuses_latency_only():
    def load(now: int) -> float:
        return 5 if now > HOUR / 2 else 1

    passes({"reference p50": load, "blob p10": load})
    fails("blob p10 grew", {"reference p50": load, "blob p10": lambda now: load(now) ** 2})
    fails("memory grew", {"reference p50": load, "steady memory": lambda now: load(now) * MIB})


def test_a_service_that_stalls_fails():
    passes({"turn done": lambda now: not 1000 < now < 1030})
    fails("turn made no progress", {"turn done": lambda now: not 1000 < now < 1100})
    fails("turn made no progress", {"turn done": lambda now: now < HOUR - 100})
    fails("turn made no progress", {"turn done": lambda _: 0}, seconds=20)


def test_only_restarts_excuse_failures():
    failing: Curves = {"vault failed": lambda now: 3 * (now % 200 == 0)}
    passes(failing | {"second restarts": lambda now: now // 200})
    fails("vault failed 54 times", failing)


def test_a_figure_that_is_missing_fails():
    fails("never measured", {"steady vault_records": lambda _: None})
    fails("too rarely", {"steady runtime_tasks": lambda now: 50 if now < 2800 else None})


def test_a_run_without_samples_fails():
    assert failures([]) == ["there are no samples"]


@pytest.fixture
def shows(tmp_path, capsys):
    def check(samples: list[Sample], exit_code: int, pattern: str) -> None:
        for sample in samples:
            append(tmp_path / "samples", sample)
        assert summary.show(tmp_path / "samples") == exit_code
        assert re.search(pattern, capsys.readouterr().out)

    return check


def test_the_summary_has_the_first_and_the_last_ten_minutes(shows):
    shows(run({"key bindings": lambda now: now}), 0, r"key bindings +305 +3305")


def test_the_tasks_of_an_older_binary_are_unknown(shows):
    shows(run({"steady runtime_tasks": lambda _: None}), 0, r"runtime_tasks +unknown +unknown")


def test_a_short_run_says_that_growth_was_not_judged(shows):
    shows(run({"steady memory": lambda now: now * MIB}, seconds=60), 0, "GROWTH WAS NOT JUDGED")


def test_a_node_that_died_fails_the_run(shows):
    shows([*run({}), Sample(HOUR, fault="third ended with -6")], 1, "FAILED: third ended with -6")
