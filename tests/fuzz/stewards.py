"""Governance activity in a fuzz case: charters, delegations, revocations and approvals.

`set_up_governance` adds one document of each type. The other functions run while files are being
mutated.
"""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from peer.membership.stewards.catalog import build_catalog
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import (
    Charter,
    Decision,
    Delegation,
    Revocation,
    Rule,
    Steward,
)
from soma_protocol.signing import Signer
from tests.support import homes
from tests.support.network import CLUSTER, DAY_MS, Network, get_document_path

if TYPE_CHECKING:
    from tests.fuzz.world import World

# The modules in which extensions add items to a case. Each has `KINDS`, `act(world, author)` and
# `find_violations(world, name)`.
ACTIVITIES = [
    import_module(f"tests.extensions.{path.parent.name}.{path.stem}")
    for path in sorted(Path(__file__).parents[1].glob("extensions/*/fuzz_activity.py"))
]
MAILBOX = "warden"
# The delegation needs both signatures, so a document with only one stays incomplete.
DEPUTIES = (Signer(b"d" * 32), Signer(b"e" * 32))


def set_up_governance(network: Network, compromised: Signer) -> None:
    """Sign a charter with an approval policy, a delegation and a revocation."""
    network.form_squad()  # Only a team can vote.
    signing = network.signing
    now_ms = network.clock.wall_ms()
    first = signing.list_documents("soma/charter/1")[-1]
    rules = (Rule(effect="publish", kind="note", verdict="approve"),)
    signing.sign(
        Charter(
            network=network.network,
            version=2,
            prev=first.hash,
            at=now_ms,
            policy=rules,
        )
    )
    signing.sign(
        Delegation(
            network=network.network,
            scope=CLUSTER,
            version=1,
            at=now_ms,
            roles=("order",),
            stewards=tuple(
                Steward(name=f"dee-{index}", key=deputy.key)
                for index, deputy in enumerate(DEPUTIES)
            ),
        )
    )
    signing.sign(Revocation(network=network.network, scope=CLUSTER, key=compromised.key, at=now_ms))


def act_for_extensions(world: World, author: str) -> None:
    """Let a peer write the items of each extension that takes part."""
    for activity in ACTIVITIES:
        activity.act(world, author)


def approve_requests(world: World, max_per_peer: int) -> None:
    """Make the steward approve up to `max_per_peer` open requests of each peer."""
    network = world.network
    now_ms = world.network.clock.wall_ms()
    bodies = [
        Decision(
            network=network.network,
            decision="approve",
            scope=f"{name}@{CLUSTER}",
            subject=request.digest,
            salt=request.id,
            at=now_ms,
            until=now_ms + 10 * DAY_MS,
        )
        for name, peer in sorted(network.peers.items())
        for request in [
            approval for approval in homes.list_approvals(peer) if approval.state == "open"
        ][:max_per_peer]
    ]
    for document in network.signing.sign_all(bodies) if bodies else ():
        world.genuine[get_document_path(document)].append(document.data)


def find_steward_violations(world: World) -> list[str]:
    """Describe the forged documents that a steward's tools would accept."""
    network = world.network
    root = world.network.root
    try:
        catalog = build_catalog(
            network.signing.archive.read_all(), network.memory, root, network.clock.wall_ms()
        )
    except ShareError:
        return []  # Refusing to read the folder with an error is acceptable.
    genuine = {document.hash for document in network.signing.archive} | {root.hash}
    return [
        f"a steward's catalog accepts {digest[:8]}"
        for digest in catalog.documents
        if digest not in genuine
    ]


def find_governance_violations(world: World, name: str) -> list[str]:
    """Describe the decisions and other records in a home that were never signed."""
    home = world.network.peers[name].home
    bodies = [entry.body for entry in world.network.signing.archive]
    decisions = {(body.subject, body.decision) for body in bodies if isinstance(body, Decision)}
    problems = [
        f"treats a request as {request.state} without such a decision"
        for request in homes.list_approvals(home)
        if request.state != "open"
        and (request.digest, request.state.replace("approved", "approve")) not in decisions
    ]
    return problems + [text for each in ACTIVITIES for text in each.find_violations(world, name)]
