"""Shows that the lines between regions have the delay and the rate that they should."""

import socket

import pytest

from tests.nemesis.testbed.router import Router

EU_1, EU_2, US = "10.77.0.1", "10.77.0.2", "10.77.0.3"


def packet(source: str, target: str) -> bytes:
    """A packet that occupies a line of 1 Mbit/s for 10 ms."""
    return (bytes(12) + socket.inet_aton(source) + socket.inet_aton(target)).ljust(1250)


@pytest.fixture
def router():
    router = Router()
    router.configure({EU_1: "eu", EU_2: "eu", US: "us"}, [(["eu", "us"], 0.2, 1)])
    return router


def test_the_nodes_of_a_region_share_a_direction_and_leave_the_other_free(router):
    first, second, back = packet(EU_1, US), packet(EU_2, US), packet(US, EU_1)
    for one in (first, second, back):
        router.send(one, 0)
    assert router.take_arrived(0.109) == []
    assert sorted(router.take_arrived(0.119)) == sorted([first, back])
    assert router.take_arrived(0.121) == [second]


def test_a_full_queue_drops_packets(router):
    for _ in range(500):
        router.send(packet(EU_1, US), 0)
    assert len(router.take_arrived(10)) == pytest.approx(100, abs=1)


def test_a_lossy_line_drops_its_share(router):
    router.configure({EU_1: "eu", US: "us"}, [(["eu", "us"], 0.2, 1)], loss=2)
    for second in range(5000):
        router.send(packet(EU_1, US), second)
    assert len(router.take_arrived(5001)) == pytest.approx(4900, abs=30)
