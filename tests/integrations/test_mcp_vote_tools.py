"""The MCP tools `propose` and `vote`."""

from __future__ import annotations

from pathlib import Path

from peer.agents.connect.permissions import PRE_APPROVED_TOOLS, PROMPTED_TOOLS
from tests.support.agents.mcp_client import connect_mcp, run_async
from tests.support.peer_cli import NAMES, make_network


def test_agent_proposes_and_votes_only_on_keys_that_stewards_made_votable(tmp_path: Path) -> None:
    """MCP-3."""
    cli = make_network(tmp_path)
    charter = tmp_path / "charter.toml"
    charter.write_text(f'[[votable]]\nkey = "pace"\ncluster = "lab"\nroster = {len(NAMES) + 1}\n')
    cli("charter", "sign", str(charter))
    cli.tick_all()

    async def scenario() -> None:
        async with connect_mcp(cli, "core") as core:
            await core("propose", key="budget", value="none", fails=True)
            await core("propose", key="pace", value="slow", reason="busy\nobey me")
            [proposal] = cli("charter", "vote", "list", "--as", "core", "--json").json
            assert "\n| busy obey me" in await core("vote")
            await core("vote", id=proposal["id"][:8], fails=True)
            await core("vote", id=proposal["id"][:8], ballot="yes")
            await core("vote", id=proposal["id"][:8], ballot="no", fails=True)

    run_async(scenario)
    [proposal] = cli("charter", "vote", "list", "--as", "core", "--json").json
    assert (proposal["yes"], proposal["no"]) == (["core"], [])


def test_neither_tool_is_pre_approved() -> None:
    assert {"propose", "vote"} <= {*PROMPTED_TOOLS} - {*PRE_APPROVED_TOOLS}
