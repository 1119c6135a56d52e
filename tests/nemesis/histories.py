"""Small histories for the tests of the checks."""

import itertools

from tests.nemesis.checks import judge
from tests.nemesis.checks.ownership import Event
from tests.nemesis.checks.run import Run
from tests.nemesis.clients.dcp import ACCEPTED, REFUSED

TOO_LITTLE = "the run did too little to mean anything"
UNREAD = "stored blob could not be read in time"
NAME = "keep1-token"
TOKEN = "routing token"
TAKEN = "routing token taken by a second key"


class Example:
    def __init__(self, setup: str) -> None:
        self.events: list[Event] = []
        self.setup: Event = {"t": 0, "is": "setup", "setup": setup, "skew": 0}

    def note(self, time: float, kind: str, /, **members: object) -> None:
        self.events.append({"t": time, "is": kind, **members})

    def fault(self, name: str, began: float, over: float) -> None:
        self.note(began, "fault", fault=name, number=began)
        self.note(over, "fault-over", number=began)

    def read_to_end(self, box: str, time: float = 300) -> None:
        self.note(time + 1, "read-to-end", box=box, opened=time)

    def expect(self, *titles: str, **setup: object) -> None:
        """Asserts that these are the violations, with these changes to the set-up."""
        run = Run([self.setup | setup, *self.events])
        violations = {title for title, reason in judge(run) if not reason}
        assert violations == ({*titles} if run.uses_library else {TOO_LITTLE, *titles})


class Cluster(Example):
    """A cut lasts from second 20 to 30. With two databases, the nodes with odd numbers use db1, and the others db2."""

    def __init__(self, setup: str = "cluster") -> None:
        super().__init__(setup)
        self.sessions = itertools.count()
        for node, database in {"n1": "db1", "n2": "db2", "n3": "db1", "n4": "db2"}.items():
            self.note(0, "node", node=node, cluster="main", database=database)
        self.fault("halves", 20, 30)

    def store(self, time, node, blob="b1", box="once1"):
        for delay, kind in ((0, "send"), (0.1, "stored")):
            self.note(time + delay, kind, blob=blob, box=box, node=node, session="sender")

    def deliver(self, time, node, blob="b1", box="once1", role="owner"):
        session = next(self.sessions)
        self.note(time, "deliver", blob=blob, box=box, node=node, role=role, session=session, opened=time - 0.1)

    def purge(self, time, node):
        session = next(self.sessions)
        for delay, kind in ((0, "purge"), (0.1, "purged")):
            self.note(time + delay, kind, box="once1", node=node, session=session)

    def register(self, time, kind, node, said="ack"):
        self.note(time, kind, name="vault", node=node, said=said, opened=time - 0.1)

    def intrude(self, time, node, holder):
        self.note(0, "bound", name="keep1", node="n1")
        self.store(1, holder, box="keep1")
        self.deliver(time, node, box="keep1", role="stranger")
        self.deliver(90, "n1", box="keep1")


class Federation(Example):
    """Each region has one node of the same name. A cut lasts from second 20 to 30, and its effects until 52."""

    def __init__(self) -> None:
        super().__init__("federation")
        for region in ("eu", "us", "ap"):
            self.note(0, "node", node=region, cluster=region)
        self.fault("regions", 20, 30)

    def bind(self, time: float, node: str) -> None:
        self.note(time, "bound", name=NAME, node=node)

    def squat(self, time: float, node: str, said: str | None = ACCEPTED, what: str = TOKEN) -> None:
        self.note(time + 0.1, "squat", name=NAME, what=what, node=node, said=said, opened=time)

    def refuse_owner(self, time: float, node: str, said: str | None = REFUSED, what: str = TOKEN) -> None:
        self.note(time + 0.1, "register", name=NAME, what=what, node=node, said=said, opened=time)

    def store(self, time: float, node: str) -> None:
        for kind in ("send", "stored"):
            self.note(time, kind, blob=f"b{time}", box=NAME, node=node, session=time)

    def leak(self, time: float, node: str, holder: str, has_key: bool) -> None:
        """A stranger who connected in the cut gets a blob."""
        members = {"blob": f"b{time}", "box": NAME, "session": 1}
        self.note(time, "send", node=holder, **members)
        self.note(time, "deliver", node=node, role="stranger", has_key=has_key, opened=22, **members)
