"""The crash campaign for votes. It takes the arguments of `python -m tests.crash`."""

from __future__ import annotations

import sys
from contextlib import closing
from typing import Any
from unittest import mock

from peer.extensions.collective.voting import proposals
from peer.extensions.collective.voting.publishing import cast_vote, publish_proposal
from soma_protocol.page import ALL
from tests.crash.__main__ import main
from tests.crash.scenes import SCENES, Scene, run_round, set_up_governance
from tests.crash.world import Operation, ShareWrapper, World

VOTE_KEY = "pace"


class VotingWorld(World):
    """A world whose peers can vote, and must agree on the result."""

    def _propose(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed, wrap_share)
        sent = publish_proposal(peer, VOTE_KEY, operation.text)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def _vote(self, operation: Operation, seed: object, wrap_share: ShareWrapper) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed, wrap_share)
        (proposal,) = proposals.list_proposals(peer)
        sent = cast_vote(peer, proposal.id, yes=True)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def describe_beliefs(self, name: str) -> str:
        peer = self.open_context(name)
        with closing(peer.home):
            agreed = proposals.list_agreed_values(peer)
        return f"{agreed} {super().describe_beliefs(name)}"


def _set_up_open_vote(world: World) -> None:
    set_up_governance(world)
    world.run_all(Operation("", "propose", "smith", (ALL,), "slow"))
    run_round(world)


if __name__ == "__main__":
    operations = (
        Operation("votes", "vote", "core", (ALL,), "slow"),
        Operation("votes", "tick", "core"),
    )
    SCENES["votes"] = (Scene("proposed", _set_up_open_vote, operations),)
    with mock.patch("tests.crash.campaign.World", VotingWorld):
        sys.exit(main())
