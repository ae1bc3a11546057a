"""Commands keep working after an item that needed approval loses its content."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network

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
def typist(tmp_path: Path) -> PeerCli:
    typist = make_network(tmp_path)
    typist.add_steward_mailbox()
    (tmp_path / "charter.toml").write_text(CHARTER)
    typist("charter", "sign", "charter.toml")
    typist("tick", "--all")
    return typist


def hold(typist: PeerCli, *command: str) -> str:
    """Run a command as `core` whose item needs approval, and return the item's id."""
    item_id: str = typist(*command, "--as", "core", "--json", code=6).json["ids"][0]
    typist("tick", "--all")
    return item_id


def run_overview_commands(typist: PeerCli, item_id: str) -> list[dict[str, str]]:
    """Run every command that lists approvals, and return the approvals of `core`."""
    for command in ("report", "recall --for-restart", "status", "attention", "outbox"):
        typist(*command.split(), "--as", "core")
    typist("trace", item_id, "--as", "core")
    typist("approvals", "--all", "--as", "core")
    typist("report", "--as", "kay")
    typist("audit")
    hook = typist("hook", "SessionStart", "--as", "core", stdin="{}")
    assert json.loads(hook.stdout)["hookSpecificOutput"]["additionalContext"]
    rows: list[dict[str, str]] = typist("approvals", "--all", "--as", "core", "--json").json
    return rows


@pytest.mark.parametrize(
    ("create", "withdraw"),
    [
        (("share", TEXT), ("knowledge", "retract")),
        (("share", TEXT), ("outbox", "cancel")),
        (("send", "scout", TEXT), ("outbox", "cancel")),
        (("send", "scout", TEXT, "--encrypt"), ("outbox", "cancel")),
    ],
)
def test_withdrawn_item_is_listed_without_content_and_not_sent_after_approval(
    typist: PeerCli, create: tuple[str, ...], withdraw: tuple[str, ...]
) -> None:
    """ASK-16."""
    item_id = hold(typist, *create)
    typist(*withdraw, item_id, "--as", "core")
    typist("approve", item_id)
    for _ in range(2):
        typist("tick", "--all")

    [row] = run_overview_commands(typist, item_id)
    assert (row["id"], row["state"], row["text"]) == (item_id, "withdrawn", "")
    typist("read", item_id, "--as", "scout", code=3)


def test_approved_item_is_listed_without_content_after_it_is_erased(typist: PeerCli) -> None:
    """ASK-16."""
    item_id = hold(typist, "share", TEXT)
    typist("approve", item_id)
    typist("tick", "--all")
    typist("erase", item_id, "--as", "core")

    [row] = run_overview_commands(typist, item_id)
    assert (row["state"], row["kind"], row["text"]) == ("approved", "insight", "")


def test_commands_work_after_a_superseded_held_insight_is_retracted(typist: PeerCli) -> None:
    old_id = hold(typist, "share", TEXT)
    new_id = hold(typist, "share", "pure copper conducts", "--supersedes", old_id)
    typist("knowledge", "retract", old_id, "--as", "core")
    typist("approve", new_id)
    for _ in range(2):
        typist("tick", "--all")

    rows = run_overview_commands(typist, old_id)
    assert {row["id"]: row["state"] for row in rows} == {old_id: "withdrawn", new_id: "approved"}
    typist("why", new_id, "--as", "core")
    hits = typist("recall", "copper", "--as", "scout", "--json").json["hits"]
    assert [hit["id"] for hit in hits] == [new_id]


def test_erased_alert_can_be_answered_and_resolved(typist: PeerCli) -> None:
    alert_id = typist("alert", "disk full", "--as", "core", "--json").json["ids"][0]
    typist("tick", "--all")
    typist("erase", alert_id, "--as", "core")
    typist("tick", "--all")

    typist("reply", alert_id, "which disk?", "--as", "kay")
    typist("alert", "fixed", "--over", alert_id, "--as", "core")
