"""Whether a panel shows something."""

import math

from board import ALL, Board, Panel, Query
from prometheus import Period, Prometheus, Series
from report import CheckError

# Longer than the test runs, so that all that has happened counts.
RATE_INTERVAL = "5m"
# These panels have one series for each store.
BY_STORE = {"Stored blobs", "Storage used"}


def check_panel(prometheus: Prometheus, board: Board, panel: Panel, period: Period) -> bool:
    """Returns whether the panel shows more than zeros.

    Raises an error if it does not explain itself, or if one of its queries fails, is empty, has series without a name,
    or does not obey the variables of the board.
    """
    if not (panel.description and panel.unit):
        raise CheckError("it has no description or no unit")
    everything = dict.fromkeys(board.variables, ALL) | {"__rate_interval": RATE_INTERVAL}
    shown: list[float] = []
    for query in panel.queries:
        series = prometheus.query_range(query.with_variables(everything), period)
        if not (numbers := _numbers(series)):
            raise CheckError(f"it is empty: {query.expression}")
        shown += numbers
        _check_legend(query, series)
        for variable in board.variables:
            nothing = prometheus.query_range(query.with_variables(everything | {variable: "nothing"}), period)
            if any(number != 0 for number in _numbers(nothing)):
                raise CheckError(f"it does not obey ${variable}: {query.expression}")
    return any(shown)


def check_counted_once(prometheus: Prometheus, boards: list[Board], stores: int) -> None:
    """Raises an error unless the panels about stores have one series for each, however many nodes share it."""
    shown = {
        panel.title: len(prometheus.query(panel.queries[0].with_variables(dict.fromkeys(board.variables, ALL))))
        for board in boards
        for panel in board.panels
        if panel.title in BY_STORE
    }
    if shown != dict.fromkeys(BY_STORE, stores):
        raise CheckError(f"there are {stores} stores, and the panels show {shown}")


def _numbers(series: list[Series]) -> list[float]:
    """All values but NaN, which a quantile of nothing is."""
    numbers = (float(value) for one in series for _, value in one["values"])
    return [number for number in numbers if not math.isnan(number)]


def _check_legend(query: Query, series: list[Series]) -> None:
    """A series needs one label of its legend, not all: outside of Kubernetes there is no pod."""
    labels = query.legend_labels()
    if labels and not all(labels & one["metric"].keys() for one in series):
        raise CheckError(f"a series has no label of its legend {query.legend}: {query.expression}")
