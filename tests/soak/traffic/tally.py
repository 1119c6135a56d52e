"""Collects what the clients of all threads have done between two samples."""

import threading
from collections import Counter, defaultdict

from tests.soak.samples import REFERENCE, SERVICES, Sample, quantile


class Tally:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._latencies: defaultdict[str, list[float]] = defaultdict(list)
        self._errors: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._bindings = 0

    def done(self, service: str, seconds: float) -> None:
        with self._lock:
            self._latencies[service].append(seconds)

    def failed(self, service: str, message: str) -> None:
        with self._lock:
            self._errors[service][f"{service}: {message}"] += 1

    def bound_name(self) -> None:
        with self._lock:
            self._bindings += 1

    def has_all_services(self) -> bool:
        """Whether each service has completed an exchange since the last sample."""
        with self._lock:
            return all(service in self._latencies for service in SERVICES)

    def take(self, seconds: float) -> Sample:
        """Returns the clients' part of a sample, and begins the next one."""
        with self._lock:
            sample = Sample(seconds, {"key bindings": self._bindings})
            for service in (*SERVICES, REFERENCE):
                latencies, errors = self._latencies.pop(service, []), self._errors.pop(service, Counter())
                sample.errors |= errors
                sample.values |= {f"{service} done": len(latencies), f"{service} failed": errors.total()}
                for percent in (10, 50, 99) if latencies else ():
                    sample.values[f"{service} p{percent}"] = quantile(latencies, percent / 100)
            return sample
