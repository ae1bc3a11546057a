"""Machines that have an invitation code and wait for the admitter's decision.

They follow the steps of `peer.membership.pending_join`, which itself needs a home on disk. A
joiner enters `World.instances` once it has seen its admission.
"""

from __future__ import annotations

from peer.home.storage import state_keys
from peer.membership.tickets import get_ticket_status, publish_request, withdraw_request
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol import canonical
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.world import World


def add_joiner(world: World, joiner: Instance, request: bytes) -> None:
    """Let a new peer pin the network's root, and start to wait with its signed request."""
    marker = world.steward.marker
    assert marker is not None
    _, first_root = verify_network_marker(marker, world.steward.network)
    with joiner.home.transaction():
        joiner.home.documents.save(first_root, joiner.clock.wall_ms())
        joiner.home.state.put(state_keys.NETWORK_MARKER, marker)
    joiner.is_member = False
    world.joiners[joiner] = request


def poll_admission(world: World, joiner: Instance) -> None:
    """Publish a joiner's request while its ticket is open, and complete its join if admitted."""
    request = world.joiners[joiner]
    state = "unknown"

    def poll() -> None:
        nonlocal state
        peer = joiner.get_local()
        refresh_documents(peer)
        state, _ = get_ticket_status(peer, canonical.decode(request)["signed"]["ticket"])
        if state == "open":
            publish_request(peer.share, request)
        elif state != "unknown":
            withdraw_request(peer.share, request)

    world.run_operation(joiner, "join", poll)
    if state == "admitted" and joiner.name not in world.instances and world.join_network(joiner):
        del world.joiners[joiner]
        world.instances[joiner.name] = joiner
        world.totals["invited_members"] += 1
