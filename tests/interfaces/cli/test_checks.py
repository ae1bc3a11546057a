"""End-to-end tests of self-checks and alerts through the command line."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def tick_all(cli: PeerCli) -> None:

    cli("tick", "--all")


def list_problems(cli: PeerCli, name: str) -> list[tuple[str, str]]:
    return [
        (problem["severity"], problem["text"])
        for problem in cli("status", "--as", name, "--json").json["action_items"]
    ]


def test_full_disk_alert_contains_no_local_path(cli: PeerCli) -> None:
    """This assumes that the machine's disk is at least 1 % full."""
    strict_limits = {"PEER_CHECKS_DISK_WARN_PERCENT": "1"}
    report = cli("tick", "--as", "core", "--json", env=strict_limits).json
    assert len(report["problems"]) == 1
    cli("tick", "--as", "scout")
    alerts = cli("knowledge", "feed", "core", "--as", "scout", "--json").json
    assert len(alerts) == 1
    assert all(row["auto"] for row in alerts)
    text = " ".join(row["text"] for row in alerts)
    assert "% full" in text
    assert str(cli.base) not in text
    remedies = [
        problem["remedy"] for problem in cli("status", "attention", "--as", "core", "--json").json
    ]
    assert any(str(cli.home) in remedy for remedy in remedies), (
        "the local problem includes the path"
    )


@pytest.mark.integration
def test_manual_alert_can_be_resolved_only_by_its_author(cli: PeerCli) -> None:
    """CHECK-7."""
    first = cli("message", "alert", "--as", "core", "my fan is loud").stdout.strip()
    tick_all(cli)
    assert list_problems(cli, "scout") == [("warn", "core@lab: my fan is loud")]
    assert (
        "`peer knowledge feed scout"
        in cli("message", "alert", "--resolve", first, "--as", "scout", code=2).stderr
    )
    cli("message", "alert", "--resolve", "zzzzzzzz", "--as", "core", code=3)
    cli("message", "alert", "--resolve", "no id", "--as", "core", code=2)
    note = cli("send", "--as", "core", "all", "hello").stdout.strip()
    assert (
        "`peer knowledge feed core"
        in cli("message", "alert", "--resolve", note, "--as", "core", code=2).stderr
    )
    resolution = cli("message", "alert", "--resolve", first[:8], "--as", "core", "--json").json[
        "ids"
    ][0]
    tick_all(cli)
    assert list_problems(cli, "scout") == []
    (row,) = [
        item
        for item in cli("knowledge", "feed", "--as", "scout", "--json").json
        if item["id"] == resolution
    ]
    assert (row["text"], row["severity"], row["re"]) == ("resolved", "info", first)
    again = cli(
        "message", "alert", "--resolve", resolution, "it is quiet now", "--as", "core"
    ).stdout.strip()
    (row,) = [
        item
        for item in cli("knowledge", "feed", "--as", "core", "--json").json
        if item["id"] == again
    ]
    assert (row["text"], row["re"]) == ("it is quiet now", first), (
        "any alert in the thread refers to the first"
    )
