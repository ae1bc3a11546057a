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
        browser.wait_until(lambda: "answer 42" in browser.read("#chat"))
        browser.find("#text").send_keys(" Birch charge?")
        browser.press("Pause")
        browser.press("Resume")
        (tmp_path / "prices.csv").write_text("birch,14")
        browser.find("[type=file]").send_keys(str(tmp_path / "prices.csv"))
        browser.find("#text").send_keys("\n")
        browser.wait_until(lambda: browser.read("#chat").count("answer 42") == 2)
        assert "What does Birch charge?" in browser.read("#chat")
        assert "prices.csv" in browser.read("#chat")
        assert browser.find("#text").get_attribute("value") == ""
        browser.check_layout("agent-conversation")
        [asked] = cli("send", "writing", "Draft a line.", "--json").json["ids"]
        browser.visit(f"/requests/{asked}")
        browser.driver.execute_script("document.querySelector('#tree summary').click()")
        cli("agent", "resume", "writing")
        browser.wait_until(lambda: "answer 42" in browser.read("#tree"))
        assert browser.count(f"details[id$='{asked}'][open]") == 1
        browser.check_layout("request")
        browser.visit("/")
        assert "Tracks competitors" in browser.read("#agents")
        browser.check_layout("team")
        browser.visit("/requests?view=finished")
        assert "Birch" in browser.read("#requests")
        browser.check_layout("requests")
