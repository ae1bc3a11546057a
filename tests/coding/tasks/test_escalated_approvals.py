"""A request for approval that a task's state already reports."""

from __future__ import annotations

import pytest

from peer.coding.tasks.storage.options import TaskOptions
from peer.interfaces.views.action_items import list_action_items
from tests.support.homes import tasks as homes
from tests.support.network import Network, make_network
from tests.support.tasks import submit


def make_network_with_mailboxes(*names: str) -> Network:
    """Return a network with these steward mailboxes, or with kay's."""
    network = make_network()
    network.add_mailboxes(*(names or ("kay",)))
    network.run_rounds(2)
    return network


@pytest.mark.costly
def test_approval_that_blocks_a_remote_check_is_listed_once() -> None:
    network = make_network_with_mailboxes()
    kay, core = network.peers["kay"], network.peers["core"]
    task = submit.add_task(kay, "count", options=TaskOptions(on="core"))
    advice = "run `peer approve abc`"

    def list_kinds(reason: str) -> list[str]:
        homes.update_task(
            kay, task, state="waiting", reason=reason, reason_code="check_access_needed"
        )
        items = list_action_items(kay, offline=True)
        command = reason.split("`")[1]
        return [item.kind for item in items if command in item.text + item.remedy]

    homes.open_problem(core, "tool_server", "critical", "hosts", advice, network.clock.wall_ms())
    network.run_rounds(2)
    assert list_kinds(f"blocked: {advice} on core") == ["escalation"]
    assert "stalled" in list_kinds("blocked: run `peer approve other` on core")
