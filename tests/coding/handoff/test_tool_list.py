"""The tools of a session, when every extension that adds to them is installed."""

from __future__ import annotations

from pathlib import Path

from tests.support.agents.mcp_client import connect_mcp, run_async
from tests.support.peer_cli import make_network

TOOL_NAMES = """
    reply read_inbox read_result send_message read_message share_insight rate_insight recall status
    read_tasks add_task submit_plan update_task hand_off
"""


def test_session_gets_each_tool_once_and_in_a_fixed_order(tmp_path: Path) -> None:
    """PROOF-1."""

    async def scenario() -> None:
        async with connect_mcp(make_network(tmp_path), "core") as core:
            tools = (await core.client.list_tools()).tools
            assert [tool.name for tool in tools] == TOOL_NAMES.split()

    run_async(scenario)
