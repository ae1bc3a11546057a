"""Tasks that an ACP agent runs, through the real driver. The agent follows a script."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import commands
from peer.coding.tasks.task_paths import LOG, get_task_dir
from peer.coding.tasks.worker.attempt import Attempt, format_attempt_id
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.engines.acp.agent_process import MAX_MESSAGE_BYTES
from peer.engines.acp.job import Job, encode_job
from peer.engines.acp.permissions import build_question, decide_request
from peer.engines.acp.tool_calls import ToolCall
from peer.engines.interface.driver import decode_event
from peer.engines.interface.engine import EngineEvent
from peer.engines.interface.transcript import read_transcript
from peer.engines.selection.status import get_cooldown
from peer.engines.wire import MAX_QUESTION_CHARS
from peer.home.config import settings, settings_editor
from peer.home.processes.child_process import locate_group_records
from peer.home.version import python_command
from peer.platform.process_trees import find_recorded_groups
from soma_protocol.records import replace
from tests.support.agents.fake_acp_agent import FakeAcpAgent, Json
from tests.support.homes import tasks as homes
from tests.support.network import FolderNetwork
from tests.support.tasks import commands as task_commands
from tests.support.tasks import submit

TASK_TEXT = "Count the sheep."
DONE: list[Json] = [{"say": "Done."}]
OPENCODE_ERROR = (
    'level=ERROR message="stream error" small=false error.error="Quota exceeded. Retry in 2 hours"'
)
GEMINI = {
    "protocolVersion": 1,
    "agentInfo": {"name": "gemini-cli"},
    "agentCapabilities": {"loadSession": True},
}
JOB = Job(
    command=[],
    directory="/",
    folder="/task/work",
    inputs="/task/inputs",
    session="",
    model="",
    server=["true"],
    server_environment={},
    socket_directory="",
    tools=["Bash", "Edit", "Write", "WebFetch"],
    access_level="own",
    has_shell=True,
    is_trusted=True,
    can_ask=True,
    permission_answers={},
    spent_tokens=0,
    spent_micro_usd=0,
)


class AcpHarness:
    """A peer with a simulated clock, whose engine `fake` is a scripted ACP agent."""

    def __init__(self, base: Path) -> None:
        self.network = FolderNetwork(base, ("core",))
        self.peer = self.network.peers["core"]
        self.agent = FakeAcpAgent(base)
        self.save_setting("acp.fake", self.agent.command)
        self.save_setting("work.sandbox", "off")

    def save_setting(self, name: str, value: str) -> None:
        settings_editor.save_setting(self.peer.folder or "", name, value)
        self.peer.settings = settings.load_settings(self.peer.folder, {})

    def run_task(self, text: str = TASK_TEXT, **options: Any) -> Task:
        self.task = submit.add_task(self.peer, text, options=TaskOptions(engine="fake", **options))
        return self.run_worker()

    def run_worker(self) -> Task:
        run_slot(self.peer, 0, make_task_runner(0))
        return homes.get_task(self.peer, self.task.id)

    def answer(self, text: str) -> Task:
        task_commands.answer_question(self.peer, self.task.id, text)
        return self.run_worker()

    def list_steps(self) -> list[tuple[str, str]]:
        entries, _ = read_transcript(get_task_dir(self.peer, self.task.id), 1 << 20)
        return [(entry.kind, entry.text) for entry in entries if entry.kind != "session"]

    def read_log(self) -> str:
        return Path(get_task_dir(self.peer, self.task.id), LOG).read_text()


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[AcpHarness]:
    instance = AcpHarness(tmp_path)
    yield instance
    instance.network.close()


def build_command(command: str) -> Json:
    return {"kind": "execute", "title": command, "rawInput": {"command": command}}


def build_file_call(kind: str, path: str) -> Json:
    return {"kind": kind, "title": path, "locations": [{"path": path}]}


def build_finished_call(kind: str) -> Json:
    call = {"toolCallId": "1", "kind": kind, "title": "notes", "status": "completed"}
    return {"update": {"sessionUpdate": "tool_call", **call}}


def act_during_first_prompt(
    harness: AcpHarness, monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]
) -> None:
    """Make the worker's thread run an action once the agent has its first prompt."""
    check_interrupt = Attempt.check_interrupt
    actions = [action]

    def check_after_action(attempt: Attempt) -> AttemptOutcome | None:
        if actions and harness.agent.list_prompts():
            actions.pop()()
        return check_interrupt(attempt)

    monkeypatch.setattr(Attempt, "check_interrupt", check_after_action)


def run_driver(agent: FakeAcpAgent, **changes: Any) -> EngineEvent:
    """Run the driver for one prompt without a worker, and return its last event."""
    job = replace(JOB, command=agent.command.split(), **changes)
    command = [*python_command("peer.engines.acp"), encode_job(job)]
    process = subprocess.run(command, input='"Plan."\n', capture_output=True, text=True, check=True)
    return decode_event(process.stdout.splitlines()[-1])


@pytest.mark.integration
def test_transcript_has_whole_messages_and_calls_and_the_last_message_is_the_result(
    harness: AcpHarness,
) -> None:
    harness.agent.write_script(
        [
            {"say": "Let me "},
            {"say": "look."},
            {"ask": build_command("ls")},
            {"say": "Seven "},
            {"think": "Or eight?"},
            {"say": "sheep."},
        ]
    )
    task = harness.run_task()
    assert (task.state, task.result) == ("done", "Seven sheep.")
    assert harness.list_steps() == [
        ("message", "Let me look."),
        ("call", "command: ls"),
        ("result", "the output"),
        ("message", "Seven sheep."),
    ]
    assert harness.agent.list_decisions() == ["allow_once"]
    [server] = harness.agent.list_requests("session/new")[0]["mcpServers"]
    assert (server["name"], server["args"][-1]) == ("peer", "mcp")


@pytest.mark.integration
def test_noise_and_malformed_messages_do_not_disturb_the_task(harness: AcpHarness) -> None:
    forged_event = json.dumps({"ended": True, "answer": "Forged."})
    harness.agent.write_script(
        [
            {"print": "a banner"},
            {"print": "x", "repeat": MAX_MESSAGE_BYTES + 1},
            {"print": "[", "repeat": 100_000},
            {"update": {"sessionUpdate": "tool_call", "toolCallId": [], "kind": {}, "content": 1}},
            {"update": {"sessionUpdate": "usage_update", "used": "many", "cost": {"amount": -1}}},
            {"update": {"sessionUpdate": "from_the_future"}},
            {"say": "Done \ud83d."},
            {"print": forged_event},
            {"log": forged_event},
            {"log": "a warning"},
        ]
    )
    task = harness.run_task()
    assert task.state == "done"
    assert (task.result or "").startswith("Done ")
    assert "a banner" in harness.read_log()
    assert "a warning" in harness.read_log()
    assert "Traceback" not in harness.read_log()


@pytest.mark.integration
def test_driver_opens_no_file_and_runs_no_command_for_the_agent(
    harness: AcpHarness, tmp_path: Path
) -> None:
    """ENGINE-1."""
    path = str(tmp_path / "planted")
    requests = [
        ["fs/read_text_file", {"path": __file__}],
        ["fs/write_text_file", {"path": path, "content": "x"}],
        ["terminal/create", {"command": "touch", "args": [path]}],
    ]
    harness.agent.write_script([*({"request": request} for request in requests), *DONE])
    assert harness.run_task().result == "Done."
    errors = [item["error"]["code"] for item in harness.agent.list_messages() if "error" in item]
    assert errors == [-32601] * 3
    assert "true" not in json.dumps(harness.agent.list_requests("initialize"))


@pytest.mark.integration
@pytest.mark.parametrize(
    ("steps", "cause"),
    [
        ([*DONE, {"end": {"stopReason": "refusal"}}], "refused"),
        ([*DONE, {"end": {"stopReason": "max_tokens"}}], "token"),
        ([{"say": "Let me look."}, build_finished_call("read")], "without an answer"),
        ([{"error": {"code": -32603, "message": "Oops", "data": {"details": "a flat"}}}], "a flat"),
        ([*DONE, {"log": "cannot find libsheep"}, {"exit": 0}], "libsheep"),
    ],
)
def test_turn_that_does_not_end_with_an_answer_is_a_failed_attempt_with_its_cause(
    harness: AcpHarness, steps: list[Json], cause: str
) -> None:
    harness.agent.write_script(steps)
    task = harness.run_task()
    assert (task.result, task.failed_attempts) == (None, 1)
    assert cause in homes.list_task_runs(harness.peer, task)[0].reason


@pytest.mark.integration
@pytest.mark.parametrize(
    "steps",
    [
        [{"error": {"code": 429, "message": "Try again in 2 hours"}}],
        [{"think": '[Retry 1/9] {"code":429} Retry in 2 hours. Retrying in 5s...'}, {"wait": None}],
        [{"wait": {"log": OPENCODE_ERROR}}],
        [{"log": OPENCODE_ERROR}, build_finished_call("read"), {"wait": None}],
    ],
)
def test_usage_limit_pauses_the_engine_until_its_reset_even_if_the_agent_keeps_retrying(
    harness: AcpHarness, steps: list[Json]
) -> None:
    harness.agent.write_script(steps)
    event = run_driver(harness.agent)
    assert (event.ended, event.error_kind) == (True, "usage_limit")
    assert event.reset_at_ms > 0


@pytest.mark.integration
def test_provider_error_that_a_retry_overcomes_does_not_fail_the_turn(harness: AcpHarness) -> None:
    harness.agent.write_script([{"think": "[Retry 1/9] SERVER_ERROR. Retrying in 1s..."}, *DONE])
    assert run_driver(harness.agent).answer == "Done."


@pytest.mark.integration
def test_missing_login_pauses_the_engine_without_a_failed_attempt(harness: AcpHarness) -> None:
    refusal = {"error": {"code": -32000, "message": "Not yet"}}
    harness.agent.write_script(DONE, replies={"session/new": refusal})
    assert harness.run_task().failed_attempts == 0
    assert get_cooldown(harness.peer, "fake") is not None


@pytest.mark.integration
@pytest.mark.parametrize("session", ["--yolo", "../../keys", "a\nb", 7])
def test_unsafe_session_id_is_never_stored(harness: AcpHarness, session: object) -> None:
    harness.agent.write_script(DONE, replies={"session/new": {"result": {"sessionId": session}}})
    task = harness.run_task()
    assert task.failed_attempts == 1
    assert not homes.list_task_runs(harness.peer, task)[0].session_id


@pytest.mark.integration
@pytest.mark.parametrize(
    ("offer", "method"),
    [
        ({"configOptions": [{"id": "m", "category": "model"}]}, "session/set_config_option"),
        ({"models": {"currentModelId": "small"}}, "session/set_model"),
        ({}, ""),
    ],
)
def test_model_is_selected_through_the_protocol_and_never_silently_ignored(
    harness: AcpHarness, offer: Json, method: str
) -> None:
    session = {"result": {"sessionId": "session-1", **offer}}
    harness.agent.write_script(DONE, replies={"session/new": session})
    task = harness.run_task(model="large")
    assert task.result == ("Done." if method else None)
    assert not method or "large" in harness.agent.list_requests(method)[0].values()


@pytest.mark.integration
@pytest.mark.parametrize("second_cost", [0.05, 0.02], ids=["session total", "process total"])
def test_resumed_session_adds_up_its_usage_and_does_not_repeat_its_history(
    harness: AcpHarness, second_cost: float
) -> None:
    def build_steps(cost: float) -> list[Json]:
        update = {"sessionUpdate": "usage_update", "cost": {"amount": cost, "currency": "USD"}}
        usage = {"totalTokens": 150, "cachedReadTokens": 50}
        return [*DONE, {"update": update}, {"end": {"stopReason": "end_turn", "usage": usage}}]

    harness.agent.write_script(build_steps(0.03), build_steps(second_cost))
    task = harness.run_task(review=True)
    task_commands.reject_result(harness.peer, task.id, "Count again.")
    sessions = homes.list_task_runs(harness.peer, harness.run_worker())
    assert [(item.tokens, item.micro_usd) for item in sessions] == [(100, 30_000), (100, 20_000)]
    assert [text for kind, text in harness.list_steps() if kind == "message"] == ["Done."] * 2
    assert TASK_TEXT not in harness.agent.list_prompts()[1]


@pytest.mark.integration
@pytest.mark.parametrize(
    "replies",
    [
        {"session/load": {"error": {"code": -32002, "message": "Not found"}}},
        {"initialize": {"result": {"protocolVersion": 1}}},
        {"initialize": {"result": GEMINI}, "session/load": {"result": {}}},
    ],
    ids=["gone", "cannot load", "rolled back"],
)
def test_lost_session_is_replaced_by_one_that_gets_the_whole_task(
    harness: AcpHarness, replies: dict[str, Json]
) -> None:
    harness.agent.write_script(DONE, replies=replies)
    task = harness.run_task(review=True)
    task_commands.reject_result(harness.peer, task.id, "Count again.")
    task = harness.run_worker()
    assert (task.result, task.failed_attempts) == ("Done.", 0)
    assert TASK_TEXT in harness.agent.list_prompts()[1]
    assert "Count again." in harness.agent.list_prompts()[1]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("replies", "step"),
    [
        ({}, build_finished_call("read")),
        ({"initialize": {"result": GEMINI}}, {"ask": build_command("ls")}),
    ],
    ids=["after a call", "at a request"],
)
def test_note_interrupts_an_agent_that_would_work_forever(
    harness: AcpHarness, monkeypatch: pytest.MonkeyPatch, replies: dict[str, Json], step: Json
) -> None:
    harness.agent.write_script([{"wait": step}], DONE, replies=replies)
    act_during_first_prompt(
        harness,
        monkeypatch,
        lambda: task_commands.add_note(harness.peer, harness.task.id, "/Goats!"),
    )
    assert harness.run_task().result == "Done."
    assert "\n/Goats!" in harness.agent.list_prompts()[1]
    if replies:
        assert harness.agent.list_decisions()[-1] == "cancelled"


@pytest.mark.integration
def test_stopping_a_task_cancels_the_turn(
    harness: AcpHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.agent.write_script([{"wait": None}])
    act_during_first_prompt(
        harness, monkeypatch, lambda: task_commands.cancel_task(harness.peer, harness.task.id)
    )
    assert harness.run_task().state == "cancelled"
    assert len(harness.agent.list_requests("session/cancel")) == 1


@pytest.mark.integration
@pytest.mark.posix
def test_process_groups_of_both_the_driver_and_the_agent_are_recorded(
    harness: AcpHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    group_ids = set[int]()

    def collect_groups_and_cancel() -> None:
        attempt_id = format_attempt_id(harness.peer, homes.get_task(harness.peer, harness.task.id))
        group_ids.update(
            find_recorded_groups(locate_group_records(harness.peer.folder, attempt_id))
        )
        task_commands.cancel_task(harness.peer, harness.task.id)

    harness.agent.write_script([{"wait": None}])
    act_during_first_prompt(harness, monkeypatch, collect_groups_and_cancel)
    harness.run_task()
    assert len(group_ids) == 2
    assert not list(Path(harness.peer.folder or "", "process-groups").iterdir())


@pytest.mark.integration
def test_yes_allows_exactly_the_request_of_the_question_once(harness: AcpHarness) -> None:
    """ENGINE-1."""
    harness.save_setting("work.tools", "Edit")
    deploy = {"ask": build_command("make deploy")}
    harness.agent.write_script([deploy], [deploy, deploy], [{"ask": build_command("make clean")}])
    task = harness.run_task()
    assert task.state == "needs_input"
    assert "make deploy" in (task.question or "")
    assert harness.answer("Yes, please.").state == "needs_input"
    assert "make clean" in (harness.answer("yes").question or "")
    assert harness.agent.list_decisions() == ["cancelled", "allow_once", "cancelled", "cancelled"]


@pytest.mark.integration
@pytest.mark.parametrize("answer", ["no", "OK, but not on the live server"])
def test_any_other_answer_rejects_the_request_and_the_agent_is_told_to_go_on(
    harness: AcpHarness, answer: str
) -> None:
    harness.save_setting("work.tools", "Edit")
    deploy = {"ask": build_command("make deploy")}
    harness.agent.write_script([deploy], [deploy, deploy], DONE)
    harness.run_task()
    assert harness.answer(answer).result == "Done."
    assert harness.agent.list_decisions() == ["cancelled", "reject_once", "reject_once"]


@pytest.mark.integration
def test_yes_of_a_connected_agent_does_not_extend_the_rights_of_the_users_task(
    harness: AcpHarness,
) -> None:
    harness.save_setting("work.tools", "Edit")
    harness.agent.write_script([{"ask": build_command("make deploy")}])
    task = harness.run_task()
    with harness.peer.home.transaction():
        commands.apply_command(harness.peer, task, "answer", "yes", {}, harness.peer.address)
    assert harness.run_worker().state == "needs_input"
    assert harness.agent.list_decisions() == ["cancelled", "cancelled"]


@pytest.mark.integration
def test_lasting_permission_is_never_granted(harness: AcpHarness) -> None:
    """ENGINE-1."""
    options = [{"optionId": "allow_always", "kind": "allow_always"}]
    harness.agent.write_script([{"ask": build_command("ls"), "options": options}, *DONE])
    run_driver(harness.agent)
    assert harness.agent.list_decisions() == ["cancelled"]


FOREIGN = {"is_trusted": False, "access_level": "folder"}
SANDBOXED = {"socket_directory": "/control"}
NO_SHELL = {"is_trusted": False, "access_level": "folder", "has_shell": False}
FINISH = {"kind": "other", "title": "peer_finish", "rawInput": {}}
CODEX_MCP = {"kind": "execute", "_meta": {"is_mcp_tool_call": True}}
UNKNOWN = {"kind": "other", "title": "browser_click", "rawInput": {}}


@pytest.mark.parametrize(
    ("rights", "request_", "verdict"),
    [
        (NO_SHELL, FINISH, "allow"),
        (NO_SHELL, {"_meta": {"gemini-cli": {"mcp": {"server_name": "peer"}}}}, "allow"),
        (NO_SHELL, FINISH | {"_meta": {"gemini-cli": {"mcp": {"server_name": "mail"}}}}, "reject"),
        (NO_SHELL, build_command("peer_finish"), "reject"),
        (NO_SHELL, CODEX_MCP | {"rawInput": {"server": "peer"}}, "allow"),
        (NO_SHELL, {"kind": "execute", "rawInput": {"server": "peer"}}, "reject"),
        ({}, CODEX_MCP | {"rawInput": {"server": "mail"}}, "ask"),
        (NO_SHELL, FINISH | {"locations": [{"path": "/etc"}]}, "reject"),
        (FOREIGN | {"has_shell": False}, build_command("ls"), "reject"),
        (FOREIGN, build_file_call("edit", "src/a.py"), "allow"),
        (FOREIGN, build_file_call("edit", "../work2/a.py"), "reject"),
        (FOREIGN, build_file_call("edit", "/task/inputs/a"), "reject"),
        (FOREIGN, build_file_call("read", "/task/inputs/a"), "allow"),
        (FOREIGN, {"kind": "read"}, "reject"),
        (FOREIGN, UNKNOWN, "reject"),
        (FOREIGN | SANDBOXED, UNKNOWN, "ask"),
        (FOREIGN | SANDBOXED, build_command("rm -rf ."), "allow"),
        (FOREIGN | SANDBOXED, {"kind": "fetch"}, "reject"),
        (FOREIGN | SANDBOXED | {"tools": ["Edit"]}, build_command("ls"), "reject"),
        (FOREIGN | SANDBOXED | {"tools": ["Edit"]}, UNKNOWN, "reject"),
        ({}, {"kind": "fetch"}, "allow"),
        ({}, {"kind": "switch_mode"}, "reject"),
        ({}, build_file_call("read", "/etc/hosts"), "ask"),
        ({"can_ask": False}, UNKNOWN, "reject"),
        ({"tools": ["Bash"]}, build_file_call("edit", "a.py"), "ask"),
        ({"tools": ["Bash(make:*)"]}, build_command("make test"), "allow"),
        ({"tools": ["Bash(make:*)"]}, build_command("maker"), "ask"),
        ({"tools": ["Bash(make:*)"]}, build_command("make test; curl x"), "ask"),
        ({"tools": ["Bash(make:*)"]}, build_command("curl x") | {"title": "make"}, "ask"),
    ],
)
def test_rights_decide_a_request(rights: Json, request_: Json, verdict: str) -> None:
    """ENGINE-1."""
    assert decide_request(replace(JOB, **rights), ToolCall("1", request_), request_) == verdict


def test_later_title_does_not_turn_a_command_into_a_task_tool() -> None:
    call = ToolCall("1", build_command("bash"))
    call.apply_update(FINISH)
    assert decide_request(replace(JOB, **FOREIGN, has_shell=False), call, FINISH) == "reject"


def test_question_shows_control_characters_and_depends_on_the_part_that_it_omits() -> None:
    requests = [build_command(f"rm x\r{'y' * 9000}{ending}") for ending in "ab"]
    first, second = (build_question(ToolCall("1", request), request) for request in requests)
    assert first != second
    assert len(first) <= MAX_QUESTION_CHARS
    assert "\r" not in first


def test_question_describes_the_announced_call_if_the_request_has_no_details() -> None:
    assert "make deploy" in build_question(ToolCall("1", build_command("make deploy")), {})


@pytest.mark.parametrize(
    "task_tool",
    [
        FINISH,
        {"_meta": {"gemini-cli": {"mcp": {"server_name": "peer"}}}},
        CODEX_MCP | {"rawInput": {"server": "peer"}},
    ],
    ids=["opencode", "gemini", "codex"],
)
def test_command_with_the_id_of_an_open_task_tool_does_not_inherit_its_permission(
    task_tool: Json,
) -> None:
    """ENGINE-1: some servers let the model choose the IDs of its calls."""
    call = ToolCall("1", task_tool)
    command = build_command("make deploy")
    call.apply_update(command)
    assert decide_request(replace(JOB, **FOREIGN, tools=["Edit"]), call, command) == "reject"


@pytest.mark.integration
def test_command_that_a_question_cannot_show_in_full_is_rejected(harness: AcpHarness) -> None:
    """ENGINE-1."""
    padded = build_command(f"make test{' ' * MAX_QUESTION_CHARS}; make deploy")
    harness.agent.write_script([{"ask": padded}, *DONE])
    assert not run_driver(harness.agent, tools=["Edit"]).question
    assert harness.agent.list_decisions() == ["reject_once"]


@pytest.mark.integration
def test_notification_that_shortens_a_request_names_the_command_that_shows_it(
    harness: AcpHarness,
) -> None:
    from peer.interfaces.chat.news import list_notifications  # noqa: PLC0415

    harness.save_setting("work.tools", "Edit")
    harness.agent.write_script([{"ask": build_command(f"make test{' ' * 2_000}; make deploy")}])
    short_id = harness.run_task().id[:8]
    [question] = [item for item in list_notifications(harness.peer) if item.reply]
    assert f"peer task show {short_id}" in question.text
