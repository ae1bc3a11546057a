"""A shared kind of approval whose subjects a test sets, on a user's machines in one process."""

from __future__ import annotations

from collections.abc import Iterator
from typing import ClassVar

import pytest

from peer.home.local_peer import LocalPeer
from peer.trust.approvals import kinds
from peer.trust.approvals.store import Approval
from tests.support.network import Network


class Refunds(kinds.ApprovalKind):
    """The `texts` of the refunds that wait on `core`, and each decision that was applied."""

    is_shared = True
    texts: ClassVar[list[str]] = []
    decisions: ClassVar[list[Approval]] = []

    def list_approvals(self) -> Iterator[Approval]:
        for text in self.texts if self.peer.name == "core" else ():
            details = {"lasting": "every refund"}
            yield kinds.build_approval(
                self.peer, "refund", text[:9], "refund", text, details=details, agent="books"
            )

    def decide(self, approval: Approval) -> None:
        super().decide(approval)
        self.decisions.append(approval)


def install_refunds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Add the kind `refund`, without any subjects."""
    monkeypatch.setitem(kinds._CORE_KINDS, "refund", f"{__name__}:Refunds")
    monkeypatch.setattr(Refunds, "texts", [])
    monkeypatch.setattr(Refunds, "decisions", [])


def ask_for_refund(core: LocalPeer, text: str = "order 1042") -> Approval:
    """Open a request on `core`, and return it."""
    Refunds.texts.append(text)
    *_, request = Refunds(core).list_approvals()
    kinds.require_approval(core, request)
    return request


def enrol_machines(network: Network, *names: str) -> None:
    """Make some members the machines of the user of `core`, and all members a team."""
    network.roles = dict.fromkeys(network.peers, ("squad/team",))
    network.roles |= dict.fromkeys(names, ("squad/team", "squad/core"))
    network.roles["core"] = ("owner", "squad/team", "squad/core")
    network.sign_roster(network.members())
