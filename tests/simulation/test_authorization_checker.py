"""Tests that the authorization checker detects forged steward documents of every type."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from peer.home.storage import Home
from soma_protocol.governance import verify
from soma_protocol.governance.documents import DocumentHead
from soma_protocol.governance.trust import BODY_TYPES, StewardBody
from tests.simulation.simulator.checkers.governance import AuthorizationChecker
from tests.simulation.simulator.results import Violation
from tests.simulation.simulator.world import InvariantViolation
from tests.support import homes
from tests.support.network import Network, make_network
from tests.support.samples import (
    CHARTER,
    DECISION,
    DELEGATION,
    HALT,
    NETWORK,
    REVOCATION,
    ROSTER,
    STEWARD,
    TRUST,
)

BODIES: tuple[StewardBody, ...] = (CHARTER, ROSTER, HALT, DELEGATION, REVOCATION, DECISION)


class FakeInstance:
    """An honest peer that reports changes in every table except the items."""

    name = "core"
    honest = True

    def __init__(self, home: Home) -> None:
        self.home = home

    def has_changed(self, name: str, *tables: str) -> bool:
        return "item" not in tables


def make_checker(network: Network) -> tuple[AuthorizationChecker, Any]:
    """Return a checker whose ledger lists all of core's documents as signed, and core."""
    home = network.peers["core"].home
    signed = {
        document.hash: document.data
        for type_ in BODY_TYPES
        for document in homes.list_documents(home, type_)
    }
    world: Any = SimpleNamespace(
        ledger=SimpleNamespace(signed=signed),
        make_violation=lambda checker, peer_name, text: Violation(checker, 0, 0, peer_name, text),
    )
    return AuthorizationChecker(world), FakeInstance(home)


@pytest.mark.parametrize("body", BODIES, ids=lambda body: body.type.split("/")[1])
def test_simulation_flags_peer_that_stores_a_document_no_steward_signed(body: StewardBody) -> None:
    network = make_network()
    checker, core = make_checker(network)
    checker.after_operation(core, "tick", 1)
    forged = verify.verify_document(verify.sign_document(body, NETWORK, STEWARD), TRUST)
    with core.home.transaction():
        homes.save_document(core, forged, 1)
    with pytest.raises(InvariantViolation) as caught:
        checker.after_operation(core, "tick", 1)
    assert f"accepted a {body.type}" in str(caught.value.args)


def test_simulation_flags_peer_that_waits_for_a_document_no_steward_signed() -> None:
    network = make_network()
    checker, core = make_checker(network)
    false_head = DocumentHead(
        network=NETWORK, document_type="soma/decision/1", scope="*", number=0, hash="a" * 64
    )
    with core.home.transaction():
        homes.record_withheld(core, false_head, b"", 1)
    with pytest.raises(InvariantViolation):
        checker.after_operation(core, "tick", 1)
