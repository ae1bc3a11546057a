"""A machine shows the listed tasks of its user's other machines, also without the coding tools."""

from __future__ import annotations

from peer.agents.requests.board import find_request, load_board
from peer.interfaces.operations.request import list_requests
from peer.interfaces.views.action_items import list_action_items
from soma_protocol.messages import ListedTask, Listing
from tests.support.network import make_network

TASK_ID = "t" * 26


def test_holders_listing_wins_a_tie_and_goes_with_its_machine():
    """BOARD-2."""
    network = make_network("kay", "server", "studio")
    network.roles = dict.fromkeys(network.peers, ("squad/kay",)) | {"kay": ("owner", "squad/kay")}
    network.sign_roster(network.members())
    network.sign_charter()
    network.run_rounds(2)
    laptop = network.peers["kay"]

    def send(author, version, state, **fields):
        task = ListedTask(holder="server", version=version, created_at=1, updated_at=1, **fields)
        network.send(author, "kay", Listing(request=TASK_ID, state=state, text="Fix.", task=task))
        network.tick("kay")
        return find_request(laptop, TASK_ID[:4]).state

    assert send("studio", 3, "running") == "running"
    assert send("server", 2, "queued") == "running"
    assert send("server", 3, "waiting", needs="merge") == "waiting"
    assert send("studio", 3, "running") == "waiting"
    assert send("server", 4, "offered") == "waiting"
    assert "task on server: Fix." in "\n".join(list_requests.run(laptop, {}).lines)
    [item] = (item for item in list_action_items(laptop) if item.kind == "remote_task")
    assert item.needs_user
    assert item.remedy.startswith("on server, run ")

    del network.roles["server"]
    network.sign_roster(network.members())
    network.tick("kay")
    assert load_board(laptop).requests == []
