"""Commands keep working after an item that needed approval loses its content."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.interfaces.cli.groups import EXTENSION_COMMANDS
from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import WebClient

pytestmark = pytest.mark.integration

CHARTER = """
[[policy]]
effect = "publish"
kind = "insight"
verdict = "approve"

[[policy]]
effect = "send"
kind = "note"
verdict = "approve"
"""
TEXT = "copper conducts"


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli.add_steward_mailbox()
    (tmp_path / "charter.toml").write_text(CHARTER)
    cli("charter", "sign", "charter.toml")
    cli("tick", "--all")
    return cli


def hold_item(cli: PeerCli, *command: str) -> str:
    """Run a command as `core` whose item needs approval, and return the item's id."""
    item_id: str = cli(*command, "--as", "core", "--json", code=6).json["ids"][0]
    cli("tick", "--all")
    return item_id


def run_overview_commands(cli: PeerCli, item_id: str) -> list[dict[str, str]]:
    """Run every installed command that lists approvals, and return the approvals of `core`."""
    for command in (
        "status",
        "status attention",
        "message trace",
    ):
        cli(*command.split(), "--as", "core")
    cli("message", "trace", item_id, "--as", "core")
    cli("approve", "--all", "--as", "core")
    if "status report" in EXTENSION_COMMANDS.list_names():
        for name in ("core", "kay"):
            cli("status", "report", "--as", name)
    if "hook" in EXTENSION_COMMANDS.list_names():
        hook = cli("hook", "SessionStart", "--as", "core", stdin="{}")
        assert json.loads(hook.stdout)["hookSpecificOutput"]["additionalContext"]
    rows: list[dict[str, str]] = cli("approve", "--all", "--as", "core", "--json").json
    return rows


@pytest.mark.parametrize(
    ("create", "withdraw"),
    [
        (("knowledge", "add", TEXT), ("knowledge", "retract")),
        (("knowledge", "add", TEXT), ("message", "erase")),
        (("send", "scout", TEXT), ("message", "erase")),
    ],
)
def test_withdrawn_item_is_listed_without_content_and_not_sent_after_approval(
    cli: PeerCli, create: tuple[str, ...], withdraw: tuple[str, ...]
) -> None:
    """ASK-16."""
    item_id = hold_item(cli, *create)
    cli(*withdraw, item_id, "--as", "core")
    cli("approve", item_id)
    for _ in range(2):
        cli("tick", "--all")

    [row] = run_overview_commands(cli, item_id)
    assert (row["id"], row["state"], row["text"]) == (item_id[:8], "withdrawn", "")
    cli("message", "show", item_id, "--as", "scout", code=3)


def test_approved_item_is_listed_without_content_after_it_is_erased(cli: PeerCli) -> None:
    """ASK-16."""
    item_id = hold_item(cli, "knowledge", "add", TEXT)
    cli("approve", item_id)
    cli("tick", "--all")
    cli("message", "erase", item_id, "--as", "core")

    [row] = run_overview_commands(cli, item_id)
    assert (row["state"], row["kind"], row["text"]) == ("approved", "item", "")
    assert "publish this insight" in row["summary"]


def test_retracting_unapproved_insight_does_not_block_approval_of_its_replacement(
    cli: PeerCli,
) -> None:
    old_id = hold_item(cli, "knowledge", "add", TEXT)
    new_id = hold_item(cli, "knowledge", "add", "pure copper conducts", "--supersedes", old_id)
    cli("knowledge", "retract", old_id, "--as", "core")
    cli("approve", new_id)
    for _ in range(2):
        cli("tick", "--all")

    rows = run_overview_commands(cli, old_id)
    assert {row["id"]: row["state"] for row in rows} == {
        old_id[:8]: "withdrawn",
        new_id[:8]: "approved",
    }
    cli("knowledge", "show", new_id, "--as", "core")
    hits = cli("knowledge", "search", "copper", "--as", "scout", "--json").json["hits"]
    assert [hit["id"] for hit in hits] == [new_id]


def test_erased_alert_can_be_answered_and_resolved(cli: PeerCli) -> None:
    alert_id = cli("message", "alert", "disk full", "--as", "core", "--json").json["ids"][0]
    cli("tick", "--all")
    cli("message", "erase", alert_id, "--as", "core")
    cli("tick", "--all")

    cli("message", "reply", alert_id, "which disk?", "--as", "kay")
    cli("message", "alert", "fixed", "--resolve", alert_id, "--as", "core")


def test_steward_decides_several_items_while_another_peer_is_the_default(cli: PeerCli) -> None:
    """WEB-2: unlike the command, the dashboard of that peer cannot sign."""
    ids = [hold_item(cli, "knowledge", "add", text)[:8] for text in (TEXT, "tin melts")]
    WebClient(cli, "core").log_in().post(f"/approvals/{ids[0]}/approve", 403)
    for name in ("core", "scout"):
        rows = cli("approve", "--json", env={"PEER_NAME": name}).json
        assert sorted(row["id"] for row in rows) == sorted(ids)
    rows = cli("approve", *ids, "--json", env={"PEER_NAME": "core"}).json
    assert [(row["id"], row["state"]) for row in rows] == [(id, "approved") for id in ids]
    assert cli("approve", ids[0], "--deny", "--as", "core", "--json").json["state"] == "denied"
