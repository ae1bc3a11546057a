"""Conversations with agents through the dashboard."""

from __future__ import annotations

import pytest

from tests.support.browser import NEEDS_BROWSER, open_dashboard
from tests.support.peer_cli import PeerCli


@NEEDS_BROWSER
@pytest.mark.integration
def test_answers_appear_in_the_dashboard_without_a_reload(tmp_path) -> None:
    cli = PeerCli(tmp_path)
    cli("init", str(cli.share), "--no-passphrase", "--every", "never")
    for name, role in (("research", "Tracks competitors and their prices"), ("writing", "")):
        command = "echo answer $((6 * 7))"
        cli("agent", "add", name, str(tmp_path / name), "--role", role, "--run", command, "--yes")
    cli("agent", "pause", "writing")
    with open_dashboard(cli, cli("status", "--json").json["peer"]) as browser:
        browser.visit("/agents/research")
        browser.find("#text").send_keys("What does")
        cli("send", "research", "Wake up.")
        cli("tick")
        browser.wait_until(lambda: "answer 42" in browser.read("#turns"))
        browser.find("#text").send_keys(" Birch charge?")
        browser.press("Send")
        browser.wait_until(lambda: "answer 42" in browser.read("#thread"))
        assert "What does Birch charge?" in browser.read("#thread")
        browser.find("#reply").send_keys("And Alder?")
        browser.press("Send")
        browser.wait_until(lambda: browser.read("#thread").count("answer 42") == 2)
        browser.check_layout("agent-conversation")
        browser.visit("/")
        assert "Tracks competitors" in browser.read("#agents")
        assert "answer 42" in browser.read("#conversations")
        browser.check_layout("team")
