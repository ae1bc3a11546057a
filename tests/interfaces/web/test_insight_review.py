"""Replacing and withdrawing insights through the dashboard, the command line and the MCP tool."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import WebClient


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.costly
def test_dashboard_lists_a_published_question_until_it_is_retracted(cli: PeerCli) -> None:
    cli("send", "core", "Which tea?", "--kind", "question", "--as", "scout")
    [question] = cli("knowledge", "ask", "Which port?", "--as", "scout", "--json").json["ids"]
    cli.tick_all(2)
    client = WebClient(cli, "core").log_in()
    page = client.get("/knowledge")
    assert (f"/messages/{question}" in page, "Which tea?" in page) == (True, False)
    cli("knowledge", "retract", question, "--as", "scout")
    cli.tick_all(2)
    assert f"/messages/{question}" not in client.get("/knowledge")
