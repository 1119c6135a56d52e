"""Shows on small histories that each check of the library can fail, and that the order has only one exception."""

import unittest

from checks import judge
from checks.library import Event
from checks.run import Run

NODES = ["n1", "n2", "n3", "n4"]
DATABASES = {"n1": "db1", "n2": "db2", "n3": "db2", "n4": "db1"}
FILE_BYTES = 1000
OUT_OF_ORDER = "message out of order"


class LibraryChecks(unittest.TestCase):
    """The client in Node begins at n1, and writes to that in Chromium at n3."""

    def setUp(self) -> None:
        self.events: list[Event] = []
        self.planned = 0
        self.note(0, "connected", node="n1")
        self.note(0, "connected", node="n3", client="chromium")

    def note(self, time: float, kind: str, /, **members: object) -> None:
        self.events.append({"t": time, "is": kind, "client": "node", "from": "sender", **members})

    def send(self, time: float, number: int, stored_at: str | None = "n1", size: int = 10) -> None:
        self.planned += 1
        self.note(time, "send", number=number, digest="good", bytes=size)
        if stored_at:
            self.note(time + 0.1, "stored", number=number, node=stored_at)

    def deliver(self, time: float, number: int, **changes: object) -> None:
        members = {"client": "chromium", "number": number, "sequence": number, "digest": "good", "bytes": 10}
        self.note(time, "deliver", **(members | changes))

    def overtake(self, time: float, through: str, *sides: list[str]) -> None:
        """Message 1 passes message 0, which n1 holds. The sides are out of reach from second 20 to 30."""
        self.note(30, "out-of-reach", since=20, sides=sides)
        self.send(1, 0)
        self.note(2, "connected", node=through)
        self.send(time, 1, through)
        self.deliver(time + 1, 1)
        self.deliver(90, 0)

    def expect(self, *titles: str, setup: str = "cluster") -> None:
        head: list[Event] = [{"t": 0, "is": "node", "node": node, "cluster": "main"} for node in NODES]
        if setup == "two-postgres":
            head = [event | {"database": DATABASES[event["node"]]} for event in head]
        head.append({"t": 0, "is": "setup", "setup": setup, "skew": 0, "old_node": None})
        head.append({"t": 0, "is": "library", "planned": self.planned, "file_bytes": FILE_BYTES})
        self.assertEqual({title for title, reason in judge(Run(head + self.events)) if not reason}, set(titles))

    def test_both_devices_download_an_attachment_once(self) -> None:
        self.note(1, "attach", name="a", digest="good")
        self.note(2, "download", client="chromium", device="first", name="a", digest="good")
        self.expect("attachment lost")
        self.note(3, "download", client="chromium", device="second", name="a", digest="good")
        self.expect()
        self.note(4, "download", client="chromium", device="second", name="a", digest="bad")
        self.expect("attachment twice or damaged")

    def test_a_message_arrives_exactly_once(self) -> None:
        self.send(1, 0)
        self.expect("message lost")
        self.deliver(2, 0)
        self.expect()
        self.deliver(3, 0)
        self.expect("message twice")

    def test_the_group_gets_each_message_once_and_no_notice_twice(self) -> None:
        self.send(1, 0)
        self.events[-2]["isForGroup"] = True
        self.deliver(2, 0)
        self.expect("copy lost", "notices twice or never")
        for titles in ([], ["copy twice or damaged", "notices twice or never"]):
            self.note(3, "copy", client="chromium", number=0, digest="good")
            self.note(3, "notice", client="chromium", sequence=1, **{"as": "copy"})
            self.expect(*titles)

    def test_a_message_arrives_whole(self) -> None:
        self.send(1, 0)
        self.deliver(2, 0, digest="bad")
        self.expect("message damaged")

    def test_a_message_was_sent(self) -> None:
        self.deliver(2, 0)
        self.expect("message that its sender did not send")

    def test_a_message_has_its_senders_id(self) -> None:
        self.send(1, 0)
        self.deliver(2, 0, **{"from": "stranger"})
        self.expect("message that its sender did not send")

    def test_a_send_succeeds(self) -> None:
        self.send(1, 0, stored_at=None)
        self.expect("send never settled")
        self.note(2, "rejected", number=0, what="timeout")
        self.expect("send rejected")

    def test_messages_are_stored_in_order(self) -> None:
        self.send(1, 0, stored_at=None)
        self.send(2, 1)
        self.note(3, "stored", number=0, node="n1")
        self.deliver(4, 0)
        self.deliver(5, 1)
        self.expect("message stored out of order")

    def test_the_sequence_sorts(self) -> None:
        for number in range(2):
            self.send(number, number)
            self.deliver(number + 1, number, sequence=7)
        self.expect("sequence does not sort")

    def test_a_message_on_a_dead_nodes_disk_may_be_overtaken_but_none_in_postgres(self) -> None:
        self.overtake(25, "n2", ["n1"], NODES)
        self.expect()
        self.expect("message overtaken while its node was out of reach", setup="postgres")

    def test_a_message_may_be_overtaken_through_another_database(self) -> None:
        self.overtake(25, "n2", ["n4"], NODES)
        self.expect(setup="two-postgres")

    def test_a_message_is_not_overtaken_through_its_own_database(self) -> None:
        self.overtake(25, "n4", ["n1"], NODES)
        self.expect(OUT_OF_ORDER, setup="two-postgres")

    def test_a_sender_that_has_not_moved_is_not_overtaken(self) -> None:
        self.overtake(25, "n1", ["n1"], NODES)
        self.expect(OUT_OF_ORDER)

    def test_the_death_of_another_node_is_no_excuse(self) -> None:
        self.overtake(25, "n2", ["n4"], NODES)
        self.expect(OUT_OF_ORDER)

    def test_a_cut_with_holder_and_recipient_on_one_side_is_no_excuse(self) -> None:
        self.overtake(25, "n2", ["n1", "n3"], ["n2", "n4"])
        self.expect(OUT_OF_ORDER)

    def test_a_later_death_is_no_excuse(self) -> None:
        self.overtake(10, "n2", ["n1"], NODES)
        self.expect(OUT_OF_ORDER)

    def test_the_excuse_ends_when_the_node_is_back(self) -> None:
        self.overtake(25, "n2", ["n1"], NODES)
        self.send(60, 2, "n2")
        self.deliver(61, 2)
        self.expect(OUT_OF_ORDER)

    def test_a_file_may_wait_for_its_first_chunks(self) -> None:
        self.note(30, "out-of-reach", since=20, sides=[["n1"], NODES])
        self.send(19, 0, stored_at=None, size=FILE_BYTES)
        self.note(21, "connected", node="n2")
        self.note(22, "stored", number=0, node="n2")
        self.send(23, 1, "n2")
        self.deliver(24, 1)
        self.deliver(31, 0)
        self.expect()

    def test_an_error_of_the_library_fails_the_run(self) -> None:
        self.note(1, "error", what="a blob does not decrypt")
        self.expect("the library reported an error/calm")

    def test_a_store_is_unavailable_only_to_a_connection_that_met_a_fault(self) -> None:
        self.note(50, "error", reason="unavailable", what="the backlog is incomplete")
        self.expect("a store was unavailable/calm")
        self.note(1, "fault", fault="isolate", number=0)
        self.note(2, "fault-over", number=0)
        self.expect()
        self.note(40, "connected", node="n2")
        self.expect("a store was unavailable/calm")

    def test_a_run_sends_all_that_was_planned(self) -> None:
        self.planned = 1
        self.expect("not all messages were sent")

    def test_a_kill_makes_a_client_reconnect(self) -> None:
        self.note(1, "fault", fault="kill", number=0)
        self.expect("no fault hit a client")
        self.note(2, "connected", node="n2")
        self.expect()
