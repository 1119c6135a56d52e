"""Shows that the lines between regions have the delay and the rate that they should."""

import socket
import unittest

from testbed.router import Router

EU_1, EU_2, US = "10.77.0.1", "10.77.0.2", "10.77.0.3"


def packet(source: str, target: str) -> bytes:
    """A packet that occupies a line of 1 Mbit/s for 10 ms."""
    return (bytes(12) + socket.inet_aton(source) + socket.inet_aton(target)).ljust(1250)


class Lines(unittest.TestCase):
    def setUp(self) -> None:
        self.router = Router()
        self.router.configure({EU_1: "eu", EU_2: "eu", US: "us"}, [(["eu", "us"], 0.2, 1)])

    def test_the_nodes_of_a_region_share_a_direction_and_leave_the_other_free(self) -> None:
        first, second, back = packet(EU_1, US), packet(EU_2, US), packet(US, EU_1)
        for one in (first, second, back):
            self.router.send(one, 0)
        self.assertEqual(self.router.take_arrived(0.109), [])
        self.assertCountEqual(self.router.take_arrived(0.119), [first, back])
        self.assertEqual(self.router.take_arrived(0.121), [second])

    def test_a_full_queue_drops_packets(self) -> None:
        for _ in range(500):
            self.router.send(packet(EU_1, US), 0)
        self.assertAlmostEqual(len(self.router.take_arrived(10)), 100, delta=1)

    def test_a_lossy_line_drops_its_share(self) -> None:
        self.router.configure({EU_1: "eu", US: "us"}, [(["eu", "us"], 0.2, 1)], loss=2)
        for second in range(5000):
            self.router.send(packet(EU_1, US), second)
        self.assertAlmostEqual(len(self.router.take_arrived(5001)), 4900, delta=30)


if __name__ == "__main__":
    unittest.main()
