"""Shows on small histories that each check of the library can fail, and that the order has only one exception."""

import pytest

from tests.nemesis.histories import Example

NODES = ["n1", "n2", "n3", "n4"]
DATABASES = {"n1": "db1", "n2": "db2", "n3": "db2", "n4": "db1"}
FILE_BYTES = 1000
OUT_OF_ORDER = "message out of order"


class Exchange(Example):
    """The client in Node begins at n1, and writes to that in Chromium at n3."""

    def __init__(self) -> None:
        super().__init__("cluster")
        self.note(0, "library", planned=0, file_bytes=FILE_BYTES, rounds=0, devices=["steady", "slow"])
        self.plan = self.events[-1]
        for node, database in DATABASES.items():
            self.note(0, "node", node=node, cluster="main", database=database)
        self.note(0, "connected", node="n1")
        self.note(0, "connected", node="n3", client="chromium")

    def note(self, time: float, kind: str, /, **members: object) -> None:
        self.events.append({"t": time, "is": kind, "client": "node", "from": "sender", **members})

    def send(self, time: float, number: int, stored_at: str | None = "n1", size: int = 10) -> None:
        self.plan["planned"] += 1
        self.note(time, "send", number=number, digest="good", bytes=size)
        if stored_at:
            self.note(time + 0.1, "stored", number=number, node=stored_at)

    def deliver(self, time: float, number: int, **changes: object) -> None:
        members = {"client": "chromium", "number": number, "sequence": number, "digest": "good", "bytes": 10}
        self.note(time, "deliver", **(members | changes))

    def visit(self, time: float, device: str) -> None:
        self.note(time, "read-to-end", client="chromium", device=device)

    def write(self, item: str, role: str, *handled_by: str) -> None:
        """Somebody writes to the club."""
        self.note(1, "written", item=item, role=role, node="n1", digest="good")
        for device in handled_by:
            self.note(2, "handled", item=item, device=device, digest="good")

    def overtake(self, time: float, through: str, *sides: list[str]) -> None:
        """Message 1 passes message 0, which n1 holds. The sides are out of reach from second 20 to 30."""
        self.note(30, "out-of-reach", since=20, sides=sides)
        self.send(1, 0)
        self.note(2, "connected", node=through)
        self.send(time, 1, through)
        self.deliver(time + 1, 1)
        self.deliver(90, 0)


@pytest.fixture
def history():
    return Exchange()


def test_both_devices_download_an_attachment_once(history):
    history.note(1, "attach", name="a", digest="good")
    history.note(2, "download", client="chromium", device="first", name="a", digest="good")
    history.visit(100, "second")
    history.expect("attachment could not be read in time")
    history.note(2, "stored-for-group", item="a")
    history.expect("attachment lost")
    history.note(3, "download", client="chromium", device="second", name="a", digest="good")
    history.expect()
    history.note(4, "download", client="chromium", device="second", name="a", digest="bad")
    history.expect("attachment twice or damaged")


def test_a_message_arrives_exactly_once(history):
    history.send(1, 0)
    history.visit(100, "first")
    history.expect("message lost")
    history.deliver(2, 0)
    history.expect()
    history.deliver(3, 0)
    history.expect("message twice")


def test_the_group_gets_each_message_once_and_no_notice_twice(history):
    history.send(1, 0)
    history.events[-2]["isForGroup"] = True
    history.deliver(2, 0)
    history.visit(100, "second")
    history.expect("copy could not be read in time", "notices twice or never")
    history.note(2, "stored-for-group", item=0)
    history.expect("copy lost", "notices twice or never")
    for titles in ([], ["copy twice or damaged", "notices twice or never"]):
        history.note(3, "copy", client="chromium", number=0, digest="good")
        history.note(3, "notice", client="chromium", sequence=1, **{"as": "copy"})
        history.expect(*titles)


def test_a_message_is_lost_only_if_a_later_visit_read_its_mailbox_to_the_end_without_it(history):
    history.send(5, 0)
    history.visit(4, "first")
    history.visit(100, "second")
    history.expect("message could not be read in time")
    history.visit(100, "first")
    history.expect("message lost")
    history.note(101, "found", client="chromium", device="first", item=0)
    history.expect("message could not be read in time")


def test_an_unfinished_download_is_lost_only_if_the_relay_lacks_a_part(history):
    history.note(1, "attach", name="a", digest="good")
    history.note(2, "stored-for-group", item="a")
    history.note(3, "download", client="chromium", device="first", name="a", digest="good")
    history.note(3, "found", client="chromium", device="second", item="a")
    history.visit(100, "second")
    history.expect("attachment could not be read in time")
    history.note(4, "gone", client="chromium", device="second", item="a")
    history.expect("attachment lost")


def test_a_message_arrives_whole(history):
    history.send(1, 0)
    history.deliver(2, 0, digest="bad")
    history.expect("message damaged")


def test_a_message_was_sent(history):
    history.deliver(2, 0)
    history.expect("message that its sender did not send")


def test_a_message_has_its_senders_id(history):
    history.send(1, 0)
    history.deliver(2, 0, **{"from": "stranger"})
    history.expect("message that its sender did not send")


def test_a_send_succeeds(history):
    history.send(1, 0, stored_at=None)
    history.expect("send never settled")
    history.note(2, "rejected", number=0, what="timeout")
    history.expect("send rejected")


def test_messages_are_stored_in_order(history):
    history.send(1, 0, stored_at=None)
    history.send(2, 1)
    history.note(3, "stored", number=0, node="n1")
    history.deliver(4, 0)
    history.deliver(5, 1)
    history.expect("message stored out of order")


def test_the_sequence_sorts(history):
    for number in range(2):
        history.send(number, number)
        history.deliver(number + 1, number, sequence=7)
    history.expect("sequence does not sort")


def test_a_message_on_a_dead_nodes_disk_may_be_overtaken_but_none_in_postgres(history):
    history.overtake(25, "n2", ["n1"], NODES)
    history.expect()
    history.expect("message overtaken while its node was out of reach", setup="postgres")


def test_a_message_may_be_overtaken_through_another_database(history):
    history.overtake(25, "n2", ["n4"], NODES)
    history.expect(setup="two-postgres")


def test_a_message_is_not_overtaken_through_its_own_database(history):
    history.overtake(25, "n4", ["n1"], NODES)
    history.expect(OUT_OF_ORDER, setup="two-postgres")


def test_a_sender_that_has_not_moved_is_not_overtaken(history):
    history.overtake(25, "n1", ["n1"], NODES)
    history.expect(OUT_OF_ORDER)


def test_a_node_without_its_volume_lets_messages_overtake_those_on_the_volume(history):
    history.overtake(25, "n1", ["n1"], NODES)
    history.note(30, "volume-back", node="n2", since=20)
    history.note(15, "volume-back", node="n1", since=10)
    history.expect(OUT_OF_ORDER)
    history.note(30, "volume-back", node="n1", since=20)
    history.expect()


def test_the_death_of_another_node_is_no_excuse(history):
    history.overtake(25, "n2", ["n4"], NODES)
    history.expect(OUT_OF_ORDER)


def test_a_cut_with_holder_and_recipient_on_one_side_is_no_excuse(history):
    history.overtake(25, "n2", ["n1", "n3"], ["n2", "n4"])
    history.expect(OUT_OF_ORDER)


def test_a_later_death_is_no_excuse(history):
    history.overtake(10, "n2", ["n1"], NODES)
    history.expect(OUT_OF_ORDER)


def test_the_excuse_ends_when_the_node_is_back(history):
    history.overtake(25, "n2", ["n1"], NODES)
    history.send(60, 2, "n2")
    history.deliver(61, 2)
    history.expect(OUT_OF_ORDER)


def test_a_file_may_wait_for_its_first_chunks(history):
    history.note(30, "out-of-reach", since=20, sides=[["n1"], NODES])
    history.send(19, 0, stored_at=None, size=FILE_BYTES)
    history.note(21, "connected", node="n2")
    history.note(22, "stored", number=0, node="n2")
    history.send(23, 1, "n2")
    history.deliver(24, 1)
    history.deliver(31, 0)
    history.expect()


def test_an_error_of_the_library_fails_the_run(history):
    history.note(1, "error", what="a blob does not decrypt")
    history.expect("the library reported an error/calm")


def test_a_store_is_unavailable_only_to_a_connection_that_met_a_fault(history):
    history.note(50, "error", reason="unavailable", what="the backlog is incomplete")
    history.expect("a store was unavailable/calm")
    history.note(1, "fault", fault="isolate", number=0)
    history.note(2, "fault-over", number=0)
    history.expect()
    history.note(40, "connected", node="n2")
    history.expect("a store was unavailable/calm")


def test_a_run_sends_all_that_was_planned(history):
    history.plan["planned"] = 1
    history.expect("not all messages were sent")


def test_a_kill_makes_a_client_reconnect(history):
    history.note(1, "fault", fault="kill", number=0)
    history.expect("no fault hit a client")
    history.note(2, "connected", node="n2")
    history.expect()


def test_a_members_mail_reaches_every_device(history):
    history.write("0 after", "member", "steady")
    history.expect("mail of a member never came")
    history.note(2, "blocked", device="slow", sender="sender")
    history.expect("mail of a member was blocked")
    history.note(3, "download-fails", device="slow", start=0, item="0 file")
    history.expect("mail of a member never came after a failed download")
    history.note(4, "handled", device="slow", item="0 after", digest="good")
    history.expect()


def test_a_members_file_arrives_whole(history):
    history.write("0 file", "member", "steady")
    history.note(2, "handled", device="slow", item="0 file", digest="bad")
    history.expect("file of a member damaged")


@pytest.mark.parametrize("role", ["stranger", "leaver"])
def test_the_mail_of_others_reaches_no_device(history, role):
    history.write("0 before", role)
    history.expect()
    history.write("0 after", role, "slow")
    history.expect(f"mail of a {role} was handled")


def test_a_download_fails_at_most_three_times_in_each_start(history):
    for start in (0, 0, 0, 1, 1, 1):
        history.note(1, "download-fails", device="slow", start=start, item="0 file")
    history.expect()
    history.note(2, "download-fails", device="slow", start=1, item="0 file")
    history.expect("failed download repeated too often")


def test_both_clubs_end_their_rounds(history):
    history.plan["rounds"] = 1
    history.note(1, "round-over")
    history.expect("not all rounds of the clubs have ended")
    history.note(1, "round-over", client="chromium")
    history.expect()
