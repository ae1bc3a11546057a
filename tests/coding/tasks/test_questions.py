"""An agent asks a question and waits for the answer; displayed states are true."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.views.report import build_report
from peer.coding.tasks.views.tasks import summarize_task
from peer.coding.tasks.worker.attempt import format_attempt_id
from peer.coding.tasks.worker.loop import run_slot
from peer.engines.interface.transcript import read_transcript
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.status import build_status
from peer.trust.approvals.mailbox import list_signed_approvals
from soma_protocol.errors import HumanNeededError, UsageError
from tests.support.agents.mcp_client import connect_mcp, list_tool_names, run_async
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS
from tests.support.peer_cli import make_network
from tests.support.polling import wait_until
from tests.support.repositories import repo, run_git
from tests.support.tasks import commands, submit
from tests.support.tasks.cli import add_script_engine, claim_next_task, open_local_peer
from tests.support.tasks.network import (
    decide_request,
    dispatch_task,
    get_outcome,
    make_squad_network,
    run_ready_tasks,
)

__all__ = ["repo"]

QUESTION = "Which colour?"
ASKING_AGENT = """
case "$1" in
  *ANSWER:blue*) test -f draft.txt -a -f scratch && echo blue > draft.txt && echo painted;;
  *) touch scratch; echo draft > draft.txt
     echo '{"question": "Which colour?"}';;
esac
"""


def ask_question(peer: LocalPeer, task: Task) -> AttemptOutcome:
    return AttemptOutcome(question=QUESTION)


@pytest.mark.integration
@pytest.mark.parametrize("runner", ["core", "scout"])
def test_answer_resumes_a_task_in_the_same_directory(
    tmp_path: Path, repo: Path, runner: str
) -> None:
    """TEAM-50: the check would fail on the draft, so it must not run for a question."""
    (repo / ".gitignore").write_text("scratch\n")
    run_git(repo, "add", ".gitignore")
    run_git(repo, "commit", "-qm", "ignore the scratch file")
    kay = make_network(tmp_path)
    kay("squad", "add", "dev", "core", "scout")
    kay.env["PEER_NAME"] = runner
    add_script_engine(kay, "painter", ASKING_AGENT)
    kay.env["PEER_NAME"] = "core"
    kay.tick_all()
    options = ("--on", "scout") if runner == "scout" else ()
    check = ("--check", "grep blue draft.txt")
    task_id = kay("do", "Paint it.", "--repo", str(repo), *check, *options, "--json").json["id"]

    def wait_for_state(state: str) -> None:
        def has_state() -> bool:
            for name in ("scout", "core"):
                kay("tick", "--as", name)
            return bool(kay("task", "show", task_id, "--json").json["state"] == state)

        wait_until(has_state)

    wait_for_state("needs_input")
    shown = kay("task", "show", task_id, "--json").json
    assert (shown["question"], shown["result"], shown["failed_attempts"]) == (QUESTION, None, 0)
    for command in (
        (
            "task",
            "list",
        ),
        ("task", "show", task_id),
        ("status",),
        (
            "status",
            "attention",
        ),
        (
            "status",
            "report",
        ),
    ):
        assert QUESTION in kay(*command).stdout, command

    kay("task", "answer", task_id, "ANSWER:blue")
    wait_for_state("done")
    shown = kay("task", "show", task_id, "--json").json
    assert (shown["question"], shown["result"], shown["failed_attempts"]) == (None, "painted", 0)
    assert (
        run_git(repo, "show", f"{shown['result_metadata']['branch']}:draft.txt").strip() == "blue"
    )
    if runner == "core":
        entries, _ = read_transcript(shown["folder"], 1 << 20)
        assert ["ANSWER:blue" in entry.text for entry in entries if entry.kind == "note"] == [True]
    kay("task", "answer", task_id, "again", code=UsageError.exit_code)


@pytest.mark.integration
def test_unlisted_engine_is_suggested_if_no_other_is_installed(tmp_path: Path) -> None:
    kay = make_network(tmp_path)
    kay.env["PEER_NAME"] = "core"
    add_script_engine(kay, "painter", ASKING_AGENT)
    kay("config", "set", "work.normal", "absent")
    remedy = "peer config set work.normal painter"
    assert "peer agent engines" in kay("do", "Paint it.", code=HumanNeededError.exit_code).stderr
    assert remedy in kay("agent", "engines").stdout


@pytest.mark.integration
def test_question_is_recognised_after_log_output(tmp_path: Path) -> None:
    kay = make_network(tmp_path)
    kay.env["PEER_NAME"] = "core"
    add_script_engine(kay, "painter", f"echo starting >&2{ASKING_AGENT}")
    kay("do", "--wait", "Paint it.", code=HumanNeededError.exit_code)
    assert [task["question"] for task in kay("task", "list", "--json").json] == [QUESTION]


@pytest.mark.integration
def test_do_wait_returns_with_the_question_and_the_task_can_be_cancelled(tmp_path: Path) -> None:
    kay = make_network(tmp_path)
    kay.env["PEER_NAME"] = "core"
    add_script_engine(kay, "painter", ASKING_AGENT)
    assert QUESTION in kay("do", "--wait", "Paint it.", code=HumanNeededError.exit_code).stderr
    [task] = kay("task", "list", "--json").json
    assert "peer task answer" in kay("task", "tell", task["id"], "blue").stdout
    cancelled = kay("task", "cancel", task["id"], "--json").json
    assert (cancelled["state"], cancelled["question"]) == ("cancelled", None)


@pytest.mark.costly
def test_remote_question_frees_the_lease_and_the_answer_goes_to_the_same_task() -> None:
    """TEAM-50."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    task = dispatch_task(network, "paint it", squad="dev")
    [received] = homes.list_received_tasks(scout)
    run_slot(scout, 0, ask_question)
    network.run_rounds(2)
    assert homes.list_received_tasks(scout) == []
    network.clock.advance(DAY_MS)
    network.run_rounds(2)
    waiting = homes.get_task(core, task.id)
    assert (waiting.state, waiting.failed_attempts, waiting.interruptions) == ("needs_input", 0, 0)
    [item] = [item for item in build_report(core, 1).action_items if QUESTION in item.text]
    assert item.severity == "critical"
    [redacted] = list_action_items(replace(core, caller=Caller(UNREGISTERED)))
    assert QUESTION not in redacted.text

    commands.answer_question(core, task.id, "blue")
    assign.dispatch_pending(core)
    network.run_rounds()
    assert [resumed.id for resumed in homes.list_received_tasks(scout)] == [received.id]
    run_ready_tasks(scout)
    network.run_rounds(2)
    assert get_outcome(network, task) == ("done", "done")


@pytest.mark.costly
def test_last_call_of_ask_submitter_or_finish_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-50."""
    kay = make_network(tmp_path)
    kay("squad", "add", "dev", "core", "scout")
    kay.tick_all()
    with open_local_peer(kay, "core") as core:
        homes.set_submitter(core, submit.add_task(core, "Paint it."), "scout@lab")
        task = claim_next_task(core)
        monkeypatch.setenv("PEER_TASK", format_attempt_id(core, task))

        async def scenario() -> None:
            async with connect_mcp(kay, "") as client:
                assert "ask_submitter" in await list_tool_names(client)
                await client("finish", text="Red.")
                await client("ask_submitter", question=QUESTION)
                asked = homes.get_task(core, task.id)
                assert (asked.question, asked.result) == (QUESTION, None)
                await client("finish", text="Blue.")
                assert homes.get_task(core, task.id).question is None

        run_async(scenario)


@pytest.mark.integration
@pytest.mark.parametrize("target", [{"on": "scout"}, {"squad": "dev"}])
def test_task_held_for_approval_on_another_peer_is_shown_as_waiting(target: dict[str, str]) -> None:
    """PROGRESS-1: the other peer is its coordinator, or only its worker."""
    network = make_squad_network("scout")
    core = network.peers["core"]
    task = dispatch_task(network, "look around", "agent", **target)
    network.run_rounds(2)

    def get_displayed_state() -> tuple[str, bool]:
        shown = summarize_task(core, homes.get_task(core, task.id))
        assert [row["state"] for row in build_report(core, 1).open] == [shown.state]
        assert build_status(core).details["tasks"] == {shown.state_label: 1}
        return shown.state, shown.awaiting_approval

    assert get_displayed_state() == ("waiting", True)
    [request] = list_signed_approvals(network.peers["kay"])
    decide_request(network, request.id[:8])
    network.run_rounds(2)
    states = []

    def observe_state(peer: LocalPeer, task: Task) -> AttemptOutcome:
        network.run_rounds(2)
        states.append(get_displayed_state())
        return AttemptOutcome(result="done")

    run_slot(network.peers["scout"], 0, observe_state)
    assert states == [("running", False)]


@pytest.mark.integration
def test_direct_question_needs_the_user_until_it_is_answered(tmp_path: Path) -> None:
    kay = make_network(tmp_path)
    kay.add_steward_mailbox()

    def list_needs() -> list[str]:
        needs = kay("status", "report", "--as", "kay", "--json").json["action_items"]
        return [item["id"] for item in needs if item["severity"] == "critical"]

    kay("send", "--as", "scout", "kay", "No question.")
    sent = kay("send", "--as", "scout", "kay", "--kind", "question", QUESTION, "--json")
    [question_id] = sent.json["ids"]
    kay("tick", "--all")
    kay("message", "show", "--as", "kay", question_id)
    assert list_needs() == [question_id]
    assert QUESTION in kay("status", "attention", "--as", "kay").stdout
    kay("message", "reply", "--as", "kay", question_id, "Blue.")
    assert list_needs() == []
