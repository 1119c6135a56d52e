"""Mailbox sessions that record everything in the history."""

from tests.nemesis.clients.dcp import ACCEPTED, REFUSED
from tests.nemesis.clients.keys import Key
from tests.nemesis.clients.mailbox import MailboxClient, new_name
from tests.nemesis.history import History
from tests.nemesis.load.workers import unique_number


class Mailbox:
    """A mailbox. Its `label` stands for it in the history, and begins with the `kind` of its recipient."""

    def __init__(self, kind, is_proven, has_token=False):
        self.kind, self.has_token = kind, has_token
        self.key = Key() if is_proven else None
        self.name = self.key.public.hex() if is_proven and not has_token else new_name()
        self.label = f"{kind}{unique_number()}" + ("-token" if has_token else "-key" if is_proven else "")
        self.names = {"routing_token": self.name} if has_token else {"name": self.name}
        # This is the cluster in which the owner first proved its key.
        self.home = None


class NotOwnerError(ConnectionError):
    """A node has refused a handshake because another key owns the name."""


def note_claim(history: History, kind: str, client: MailboxClient, box: Mailbox, opened: float) -> str | None:
    """Records and returns the answer to a handshake with a proof and `answers`, in the words of vaults."""
    said = ACCEPTED if client.is_greeted else REFUSED if client.close_reason == b"not_owner" else None
    what = "routing token" if box.has_token else "mailbox id"
    history.note(kind, name=box.label, what=what, node=client.node.name, said=said, opened=opened)
    return said


def new_blob():
    return f"b{unique_number()}"


class Sender(MailboxClient):
    def __init__(self, history, node, name=None, seconds=3):
        super().__init__(node, name, seconds=seconds)
        self._history, self._session, self._seconds = history, unique_number(), seconds

    def put(self, box, blob):
        """Returns "Stored", "Failed", or None without an answer."""
        members = {"blob": blob, "box": box.label, "session": self._session, "node": self.node.name}
        self._history.note("send", **members)
        answer = self.store(box.name, blob, self._seconds)
        if answer:
            self._history.note(answer.lower(), **members)
        return answer


class Reader(MailboxClient):
    """The "owner" of a mailbox, or a "stranger" who uses its name without a proof, or with that of a `second_key`.

    The answer to the handshake is recorded for a second key, and for an owner whose name `is_contested`.
    """

    def __init__(self, history, node, box, role="owner", seconds=4, second_key=None, is_contested=False, answers=False):
        self._history, self._box = history, box
        self._members = {"box": box.label, "session": unique_number(), "node": node.name, "role": role}
        key, opened = box.key if role == "owner" else second_key, history.now()
        self._members |= {"opened": opened, "has_key": key is not None}
        names = {"routing_token": box.name} if second_key else box.names
        claim = "squat" if second_key else "register" if is_contested else None
        features = {"features": ["answers"]} if claim or answers else {}
        super().__init__(node, key=key, seconds=seconds, **names, **features)
        said = claim and note_claim(history, claim, self, box, opened)
        if not self.is_greeted:
            self.close()
            error = NotOwnerError if said == REFUSED else ConnectionError
            raise error(f"{node} did not accept the handshake for {box.label}")
        self.note("open")

    def note(self, kind, **members):
        self._history.note(kind, **self._members, **members)

    def note_bound(self) -> None:
        self._box.home = self.node.cluster
        self._history.note("bound", name=self._box.label, node=self.node.name)

    def received(self, blob_id, text):
        super().received(blob_id, text)
        self.note("deliver", blob=text)

    def empty(self):
        """Purges the mailbox, and returns whether that was answered."""
        self.note("purge")
        count = self.purge(15)
        if count is not None:
            self.note("purged", count=count)
        return count is not None

    def acknowledge_all(self, seconds):
        """Acknowledges what has come, and closes the connection if the node does not confirm that in time."""
        if not self.blobs:
            return
        blob_ids, texts = zip(*self.blobs, strict=True)
        self.blobs = []
        self.note("ack", blobs=texts)
        if self.acknowledge(blob_ids, seconds):
            self.note("acked", blobs=texts)
        else:
            self.close()
