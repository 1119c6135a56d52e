"""Mailbox sessions that record everything in the history."""

from clients.keys import Key
from clients.mailbox import MailboxClient, new_name
from load.workers import unique_number


class Mailbox:
    """A mailbox. Its `label` stands for it in the history, and begins with the `kind` of its recipient."""

    def __init__(self, kind, is_proven, has_token=False):
        self.kind, self.has_token = kind, has_token
        self.key = Key() if is_proven else None
        self.name = self.key.public.hex() if is_proven and not has_token else new_name()
        self.label = f"{kind}{unique_number()}" + ("-token" if has_token else "-key" if is_proven else "")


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
    """The "owner" of a mailbox, or a "stranger" who uses its name without the proof."""

    def __init__(self, history, node, box, role="owner", seconds=4):
        self._history = history
        self._members = {"box": box.label, "session": unique_number(), "node": node.name, "role": role}
        self._members["opened"] = history.now()
        key = box.key if role == "owner" else None
        names = {"routing_token": box.name} if box.has_token else {"name": box.name}
        super().__init__(node, key=key, seconds=seconds, **names)
        if not self.is_greeted:
            self.close()
            raise ConnectionError(f"{node} did not answer the handshake for {box.label}")
        self.note("open")

    def note(self, kind, **members):
        self._history.note(kind, **self._members, **members)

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
