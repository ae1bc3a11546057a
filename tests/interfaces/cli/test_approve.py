"""`peer approve` on two machines of one user."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from peer.agents.definition.config import load_agent_config, save_agent_config
from peer.agents.turn import run_turn_in_process
from soma_protocol.records import replace
from tests.support.agent_machines import create_laptop
from tests.support.peer_cli import make_network
from tests.support.shared_approvals import Refunds, ask_for_refund, install_refunds
from tests.support.web_client import WebClient

pytestmark = pytest.mark.costly


def test_sandboxed_agent_reaches_a_command_after_an_approval_on_another_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CAUSE-20, ASK-22."""
    text = "\n".join(f"step {number}\x1b[2J" for number in range(30))
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    laptop.add_agent("reader")
    server.add_agent("ops")
    laptop("member", "admit", "ops")
    laptop("send", "reader", "go")
    laptop("tick")
    with laptop.open("reader") as reader:
        config = replace(load_agent_config(reader.home), command="", engines=("ollama:m",))
        with reader.home.transaction():
            save_agent_config(reader.home, config)
        run_turn_in_process(reader, lambda turn: turn.send("ops", text), Peer.from_local)
    assert server.take_turn("ops") == []
    server("tick")
    laptop("tick")
    [approval] = laptop("approve", "--json").json
    screen = laptop("approve").stdout
    assert all(part in screen for part in ("reader", "ops", "step 0", "step 29"))
    assert "\x1b[2J" not in screen
    assert approval["id"] in laptop("status", "attention").stdout
    laptop("approve", approval["id"], "--always", code=2)
    assert laptop("approve", approval["id"], "--json").json["state"] == "decided"
    assert server.take_turn("ops") == [text]
    laptop("tick")
    assert laptop("approve", "--all", "--json").json == []
    assert approval["id"] in str(server("agent", "show", "ops", "--json").json["grants"])
    assert server("approve", approval["id"], "--deny", "--json").json["state"] == "denied"
    assert "reader" in str(server("agent", "show", "ops", "--json").json["omissions"])
    (server.base / "ops" / "agent.toml").write_text('run = "cat"\naccept_from = ["reader"]\n')
    added = server("agent", "add", "ops", "--yes")
    assert "reader" in added.stdout + added.stderr
    assert server("agent", "show", "ops", "--json").json["omissions"] == []


def test_list_and_dashboard_offer_an_approval_for_good(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    install_refunds(monkeypatch)
    cli = make_network(tmp_path)
    web = WebClient(cli, "core").log_in()
    with web.site.open_peer() as peer:
        first, second = (ask_for_refund(peer.local, text) for text in ("order 1", "order 2"))
    assert f"peer approve {first.id} --always" in cli("approve", "--as", "core").stdout
    assert cli("approve", first.id, "--always", "--as", "core", "--json").json["is_lasting"]
    page, path = web.get("/"), f"/approvals/{second.id}/approve"
    assert "every refund" in page
    web.post(path, form=web.find_form_id(page, path), always="yes")
    cli("approve", first.id, "--deny", "--as", "core")
    outcomes = [(each.state, each.is_lasting) for each in Refunds.decisions]
    assert outcomes == [("approved", True), ("approved", True), ("denied", True)]
