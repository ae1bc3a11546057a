"""The tools of a turn say who reads a text, and can keep one in the team."""

from __future__ import annotations

from inspect import signature

import pytest

from peer import Turn
from peer.interfaces.mcp.turn_tools import list_handlers
from soma_protocol.errors import SomaError
from tests.support import homes
from tests.support.agents.linked_team import LinkedTeam


@pytest.mark.costly
@pytest.mark.parametrize("is_exported", [True, False])
def test_tools_name_the_linked_cluster_only_for_a_text_that_crosses(is_exported: bool) -> None:
    """LINK-33."""

    def write(turn: Turn) -> None:
        tools = {tool.__name__: tool for tool in list_handlers(turn.peer)}
        for name, arguments in (("share_insight", {}), ("send_message", {"to": "all"})):
            tool = tools[name]
            assert ("plant" in (tool.__doc__ or "")) == is_exported
            assert ("team_only" in signature(tool).parameters) == is_exported
            result = " ".join(tool(turn.peer, text="public", **arguments))
            assert ("lab" in result, "plant" in result) == (True, is_exported)
            result = " ".join(tool(turn.peer, text="private", team_only=True, **arguments))
            assert ("lab" in result, "plant" in result) == (True, False)
        with pytest.raises(SomaError):
            list(tools["send_message"](turn.peer, to="pia@plant", text="private", team_only=True))

    team = LinkedTeam("pia")
    team.configure("ada", exports_insights=is_exported)
    team.take_turn("ada", "Hello", write)
    team.sync()
    for kind in ("insight", "question"):
        nodes = homes.list_nodes(team.plant.peers["to-lab"], kind)
        assert [node.text for node in nodes] == ["public"] * is_exported
