"""The checker of authority sees every type: whatever a home believes that no steward signed."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from peer.simulation.checkers.governance import AuthorizationChecker
from peer.simulation.results import Violation
from peer.simulation.world import InvariantViolation
from peer.storage import Home
from soma_protocol.governance import verify
from soma_protocol.governance.documents import DocumentHead
from soma_protocol.governance.trust import BODY_TYPES, StewardBody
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


class Core:
    """An honest instance in whose home something may be new at any time, but for items."""

    name = "core"
    honest = True

    def __init__(self, home: Home) -> None:
        self.home = home

    def news(self, name: str, *tables: str) -> bool:
        return "item" not in tables


def watched(network: Network) -> tuple[AuthorizationChecker, Any]:
    """The checker of a world in which everything that core holds was signed, and core."""
    home = network.peers["core"].home
    signed = {
        one.digest: one.data for type_ in BODY_TYPES for one in homes.list_documents(home, type_)
    }
    world: Any = SimpleNamespace(
        ledger=SimpleNamespace(signed=signed),
        violation=lambda checker, who, text: Violation(checker, 0, 0, who, text),
    )
    return AuthorizationChecker(world), Core(home)


@pytest.mark.parametrize("body", BODIES, ids=lambda body: body.type.split("/")[1])
def test_a_forged_document_in_a_home_is_noticed(body: StewardBody) -> None:
    network = make_network()
    check, core = watched(network)
    check.after_operation(core, "tick", 1)
    forged = verify.verify_document(verify.sign_document(body, NETWORK, STEWARD), TRUST)
    with core.home.transaction():
        homes.save_document(core, forged, 1)
    with pytest.raises(InvariantViolation) as caught:
        check.after_operation(core, "tick", 1)
    assert f"believes a {body.type}" in str(caught.value.args)


def test_a_document_that_nobody_hides_is_noticed() -> None:
    network = make_network()
    check, core = watched(network)
    lie = DocumentHead(network=NETWORK, of="soma/decision/1", scope="*", number=0, hash="a" * 64)
    with core.home.transaction():
        homes.record_withheld(core, lie, b"", 1)
    with pytest.raises(InvariantViolation):
        check.after_operation(core, "tick", 1)
