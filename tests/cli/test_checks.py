"""End-to-end tests of self-checks and alerts through the command line and the API."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

import pytest

from peer import HealthIssue, Peer, UsageError
from tests.support.peer_cli import NAMES, PeerCli, make_network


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


@pytest.mark.integration
def test_issue_from_health_check_script_is_published_once_and_updated_when_it_worsens(
    cli: PeerCli, tmp_path: Path
) -> None:
    """CHECK-1, CHECK-2."""
    output_file = tmp_path / "output"
    output_file.write_text("warn model answers take 40 s\n")
    program = f"import sys; sys.stdout.write(open({str(output_file)!r}).read())"
    command = shlex.join([sys.executable, "-c", program])
    cli("config", "set", "checks.command", command, "--as", "core")
    tick_all(cli)
    tick_all(cli)
    assert list_problems(cli, "core") == [("warn", "answers take 40 s")]
    assert list_problems(cli, "scout") == [("warn", "core@lab: answers take 40 s")]
    assert len(cli("knowledge", "feed", "core", "--as", "scout", "--json").json) == 1
    output_file.write_text("critical model no response\x1b[31m\n")
    tick_all(cli)
    tick_all(cli)
    assert list_problems(cli, "scout") == [("critical", "core@lab: no response?[31m")]
    assert "\x1b[31m" not in cli("status", "attention", "--as", "scout").stdout
    output_file.write_text("ok model\n")
    tick_all(cli)
    assert len(list_problems(cli, "core")) == 1, "an issue is resolved only after an hour"


def test_full_disk_alert_contains_no_local_path(cli: PeerCli) -> None:
    """This assumes that the machine's disk is at least 1 % full (CHECK-1)."""
    strict_limits = {
        "PEER_CHECKS_DISK_WARN_PERCENT": "1",
        "PEER_CHECKS_DISK_CRITICAL_PERCENT": "1",
        "PEER_CHECKS_COMMAND": "/nowhere/at-all",
    }
    report = cli("tick", "--as", "core", "--json", env=strict_limits).json
    assert len(report["problems"]) == 2
    cli("tick", "--as", "scout")
    alerts = cli("knowledge", "feed", "core", "--as", "scout", "--json").json
    assert sorted(row["severity"] for row in alerts) == ["critical", "warn"]
    assert all(row["auto"] for row in alerts)
    text = " ".join(row["text"] for row in alerts)
    assert "% full" in text
    assert "No such file or directory" in text
    assert str(cli.base) not in text
    assert "nowhere" not in text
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


@pytest.mark.integration
def test_issue_from_python_health_check_stays_open_across_cli_ticks_until_resolved(
    cli: PeerCli,
) -> None:
    """CHECK-1."""
    issues = [HealthIssue("slow", "warn", "answers take 40 s")]
    with Peer.open(home=str(cli.home), name="core") as core:

        @core.check("model")
        def model() -> list[HealthIssue]:
            return issues

        assert model() is issues
        for name in ("disk", "ticks", "command", "Model", "a/b", ""):
            with pytest.raises(UsageError):
                core.check(name)
        core.tick()
        core.close()
        core.tick()
        assert "model" in core.local.checks, "the check survives reopening the home"
        (problem,) = core.action_items()
        assert problem.text == "answers take 40 s"
        for name in NAMES:
            cli("tick", "--as", name)
        assert list_problems(cli, "scout") == [("warn", "core@lab: answers take 40 s")]
        core.resolve_alert(problem.id or "")
        assert core.action_items() == []
    tick_all(cli)
    assert list_problems(cli, "scout") == []
