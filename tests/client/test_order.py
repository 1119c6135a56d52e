"""The order of one sender's messages across the death of the node that took the first of them."""

from tests.client.scene import Scene
from tests.client.user import User
from tests.harness.node import Node

EARLIER = ("one", "two", "three")
LATER = ("four", "five", "six")


def test_later_messages_pass_those_on_a_dead_nodes_disk_and_sequence_sorts_them(scene):
    bob, dead = _send_across_a_death(scene)
    bob.has_received(*LATER)

    scene.start(dead)
    bob.has_received(*LATER, *EARLIER)
    messages = sorted(bob.read("received"), key=lambda message: message["sequence"])
    assert tuple(message["text"] for message in messages) == EARLIER + LATER, messages


def test_with_postgres_the_order_outlives_a_node(database, scene):
    scene.settings |= database.settings
    bob, _ = _send_across_a_death(scene)
    bob.has_received(*EARLIER, *LATER)


def _send_across_a_death(scene: Scene) -> tuple[User, Node]:
    """Returns the recipient, who connects to a third node when all is stored, and the dead node."""
    *alices_nodes, bobs_node = scene.start_nodes(3)
    page = scene.open_tab()
    alice = User(page, "alice", alices_nodes)
    alice.send("bob", *EARLIER)
    dead = scene.node_at(alice.reaches(status="connected")["url"])
    scene.processes[dead].kill()
    alice.send("bob", *LATER)
    return User(page, "bob", [bobs_node]), dead
