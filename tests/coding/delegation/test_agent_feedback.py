"""Tests for the ways in which agents rate, correct and retract insights."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.learning.feedback import ClosingReport, parse_closing_report
from peer.coding.tasks.worker.attempt import format_attempt_id
from peer.coding.tasks.worker.loop import recover_task, run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from tests.support.agents.mcp_client import connect_mcp, list_tool_names, run_async
from tests.support.agents.session_client import connect_session
from tests.support.homes import tasks as homes
from tests.support.homes.sessions import set_wake_depth
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks import submit
from tests.support.tasks.cli import add_script_engine, claim_next_task, open_local_peer

FACT = "The copper furnace preheats for ninety minutes before casting"
REPORTING_AGENT = r"""
echo "The furnace stayed cold."
printf '%s\n' "$1" | sed -n 's/^Insight \([a-z0-9]*\) from.*/WRONG: \1/p'
echo "FAILED: no gas"
"""


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def share(peer: PeerCli, text: str = FACT, author: str = "scout") -> str:
    insight_id: str = peer("knowledge", "add", text, "--everywhere", "--as", author, "--json").json[
        "ids"
    ][0]
    peer.tick_all()
    return insight_id


def list_evidence(peer: PeerCli) -> list[tuple[str, str]]:
    evidence = peer("member", "reputation", "scout", "--as", "core", "--json").json["evidence"]
    return [(entry["kind"], entry["subject"]) for entry in evidence if entry["counts"]]


def get_state(peer: PeerCli, insight_id: str) -> Any:
    return peer("knowledge", "show", insight_id, "--as", "core", "--json").json["state"]


@pytest.mark.integration
@pytest.mark.parametrize(("submitter", "is_published"), [("", True), ("eve@other", False)])
def test_finish_rates_only_shown_insights_and_survives_a_crash(
    peer: PeerCli, monkeypatch: pytest.MonkeyPatch, submitter: str, is_published: bool
) -> None:
    """TRUST-3, TRUST-4."""
    shown = share(peer)
    unseen = share(peer, "Zinc is stored in hall two")
    with open_local_peer(peer, "core") as local:
        homes.set_submitter(local, submit.add_task(local, "Cast the bell."), submitter)
        task = claim_next_task(local)
        monkeypatch.setenv("PEER_TASK", format_attempt_id(local, task))
    monkeypatch.setenv("PEER_AGENT", "core@lab")
    limit: dict[str, Any] = {} if submitter else {"limit": 1}

    async def scenario() -> None:
        async with connect_mcp(peer, "") as client:
            assert ("rate_insight" in await list_tool_names(client)) == (not submitter)
            hits = await client("recall", query="copper furnace", **limit)
            assert shown[:8] in hits
            await client("finish", text="No gas.", helped=shown[:8], wrong=unseen, failed=True)

    run_async(scenario)
    monkeypatch.delenv("PEER_TASK")
    monkeypatch.delenv("PEER_AGENT")
    with open_local_peer(peer, "core") as local:
        recover_task(local, homes.get_task(local, task.id))
        assert homes.get_task(local, task.id).state == "failed"
    assert list_evidence(peer) == [("helped", shown)] * is_published


@pytest.mark.integration
@pytest.mark.parametrize("line", ["WRONG", "OUTDATED"])
def test_engine_without_tools_reports_on_the_insights_in_its_prompt(
    peer: PeerCli, line: str
) -> None:
    """TRUST-3."""
    insight_id = share(peer)
    peer.env["PEER_NAME"] = "core"
    add_script_engine(peer, "mine", REPORTING_AGENT.replace("WRONG", line))
    text = "Preheat the copper furnace before casting"
    with open_local_peer(peer, "core") as local:
        task_id = submit.add_task(local, text).id
        run_slot(local, 0, make_task_runner(0))
    task = peer("task", "show", task_id, "--as", "core", "--json").json
    assert (task["state"], task["attempts"][0]["outcome"]) == ("failed", "gave_up")
    assert list_evidence(peer) == [("wrong", insight_id)] * (line == "WRONG")
    assert peer("knowledge", "show", insight_id, "--json").json["outdated"] == (line == "OUTDATED")


@pytest.mark.parametrize(
    ("output", "report"),
    [
        ("WRONG: abcd\nis quoted", ClosingReport("WRONG: abcd\nis quoted")),
        ("ok\n**HELPED:** abcd\n\nLESSON: wait\n", ClosingReport("ok\nLESSON: wait", "  abcd")),
        ("ok\nFAILED: none", ClosingReport("ok")),
    ],
)
def test_only_the_last_lines_of_an_output_are_a_report(output: str, report: ClosingReport) -> None:
    assert parse_closing_report(output) == report


@pytest.mark.costly
def test_agent_that_uses_the_command_line_gives_feedback(
    peer: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TRUST-2."""
    insight_id = share(peer)
    with monkeypatch.context() as patch:
        patch.setenv("PEER_AGENT", "core")
        peer("knowledge", "rate", insight_id, "wrong", "--reason", "cold", "--as", "core")
    assert list_evidence(peer) == [("wrong", insight_id)]
    peer("knowledge", "rate", insight_id, "helped", "--as", "core")
    assert list_evidence(peer) == [("endorsement", insight_id)]
    assert peer("knowledge", "show", insight_id, "--as", "core", "--json").json["support"] == 1


@pytest.mark.integration
def test_session_disputes_supersedes_and_retracts_unless_a_message_woke_it(peer: PeerCli) -> None:
    """TRUST-4."""
    other_insight = share(peer)

    async def scenario() -> None:
        async with connect_session(peer, "core", peer.base) as core:
            [outdated] = core.peer.share("Use port 80", everywhere=True).ids
            [mistaken] = core.peer.share("Tin floats", everywhere=True).ids
            await core("rate_insight", id=other_insight[:8], verdict="retract", fails=True)
            await core("rate_insight", id=mistaken, verdict="helped", fails=True)
            set_wake_depth(core.peer.local, core.lock.session_id, 1)
            await core(
                "rate_insight", id=other_insight[:8], verdict="wrong", reason="It takes an hour"
            )
            await core("rate_insight", id=mistaken, verdict="retract", fails=True)
            await core("share_insight", text="Use port 81", supersedes=outdated, fails=True)
            set_wake_depth(core.peer.local, core.lock.session_id, 0)
            await core("rate_insight", id=mistaken, verdict="retract")
            await core("share_insight", text="Use port 81", supersedes=outdated[:8])
        assert (get_state(peer, outdated), get_state(peer, mistaken)) == ("superseded", "retracted")

    run_async(scenario)
    assert list_evidence(peer) == [("wrong", other_insight)]
