"""The contract that every engine must fulfil, checked through the command line in the real sandbox.

Each test normally runs with one engine that needs no agent program. `make agents` runs it with all,
including the real Claude Code, Codex, Gemini CLI and opencode. In all cases the model is scripted.
"""

from __future__ import annotations

import json
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from threading import Event

import pytest

from tests.coding.tasks.contract.engine_rig import (
    CONFIGURED_ENGINES,
    PROGRAM_ENGINES,
    SPARE_ENGINE,
    SPARE_RESULT,
    EngineRig,
)
from tests.engines.programs.model import ErrorResponse, ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import HANG_TIMEOUT_S
from tests.engines.sandbox.support import SRT_DIRECTORY, commit_all, require_sandbox
from tests.support.polling import pause, wait_until
from tests.support.processes import is_running
from tests.support.repositories import run_git
from tests.support.tasks.equipment import (
    PERSONAL_FILES,
    PERSONAL_MARKS,
    REPOSITORY_MARKS,
    create_project,
    write_files,
)

PROGRAMS = os.environ.get("AGENTS", "")
ENGINES = (*CONFIGURED_ENGINES, *(PROGRAM_ENGINES if PROGRAMS else ()))
pytestmark = [pytest.mark.integration, pytest.mark.posix]  # Windows has no sandbox.
PLAIN_COMMAND = "small-command"  # It has no session, no task tools and no usage report.


def for_engines(usual: str) -> pytest.MarkDecorator:
    """Run a test with one engine, and with all of them in `make agents`."""
    return pytest.mark.parametrize("rig", ENGINES if PROGRAMS else [usual], indirect=True)


@pytest.fixture
def rig(request: pytest.FixtureRequest) -> Iterator[EngineRig]:
    if not PROGRAMS:
        require_sandbox()
    # Other tests live in /dev/shm, which a sandbox replaces with its own.
    with tempfile.TemporaryDirectory(
        prefix="engines-", dir="/var/tmp", ignore_cleanup_errors=True
    ) as base:
        account = AgentAccount.create(Path(base), Path(PROGRAMS or SRT_DIRECTORY).resolve())
        account.env["PEER_NAME"] = "core"
        rig = EngineRig(request.param, account)
        yield rig
        rig.kill_processes()


@for_engines(PLAIN_COMMAND)
def test_engine_recovers_a_stash_when_reminded_and_edits_until_the_check_passes(
    rig: EngineRig,
) -> None:
    shop = rig.account.base / "shop"
    shop.mkdir()
    (shop / "price").write_text("wrong\n")
    (shop / "test.sh").write_text("grep -q right price || { echo the price is off; exit 1; }\n")
    commit_all(shop)

    def script(request: ModelRequest) -> ModelResponse:
        output = re.search(r"/\S+/check-output.txt", request.user)
        if output and not request.tool_results:
            return rig.call_shell(f"grep 'the price is off' {output[0]} && echo right > price")
        if not request.tool_results and "the stash" in request.user:
            return rig.call_shell("git stash pop")
        if not request.tool_results:
            return rig.call_shell("echo closer > price; echo 20 > tax; git stash -u")
        return "Fixed." if output else "All tests pass."

    with rig.use_model(script):
        task_id = rig.submit("Fix the price.", "--repo", str(shop), "--check", "sh test.sh")
        task = rig.wait_for(task_id, lambda task: task["state"] in ("done", "failed"))
    assert (task["state"], task["result"]) == ("done", "Fixed."), rig.read_log(task_id)
    assert [attempt["outcome"] for attempt in task["attempts"]] == ["check_failed", "landed"]
    assert {attempt["engine"] for attempt in task["attempts"]} == {rig.engine}
    assert task["result_metadata"]["changed"] == ["price", "tax"]
    assert run_git(shop, "show", f"{task['result_metadata']['branch']}:price") == "right"


@for_engines("small-acp")
def test_note_steers_the_running_engine(rig: EngineRig) -> None:
    is_working = Event()
    is_note_sent = Event()

    def script(request: ModelRequest) -> ModelResponse:
        if "In French, please." in "\n".join([request.user, *request.tool_results]):
            return "Bonjour."
        is_working.set()
        is_note_sent.wait(HANG_TIMEOUT_S)
        return "Hello." if request.tool_results else rig.call_shell("sleep 2")

    with rig.use_model(script):
        task_id = rig.submit("Greet us.")
        assert is_working.wait(HANG_TIMEOUT_S), rig.read_log(task_id)
        rig.account("task", "tell", task_id, "In French, please.")
        is_note_sent.set()
        task = rig.wait_for(task_id)
    assert (task["result"], task["failed_attempts"]) == ("Bonjour.", 0), rig.read_log(task_id)


@for_engines("api")
def test_killed_engine_resumes_its_session_and_cancelling_ends_all_its_processes(
    rig: EngineRig,
) -> None:
    has_done_first_step = Event()
    is_killed = Event()

    def script(request: ModelRequest) -> ModelResponse:
        if is_killed.is_set():
            conversation = "\n".join([request.history, *request.tool_results])
            state = "resumed" if "step-42" in conversation else "restarted"
            return rig.call_shell(f"echo {state} >> steps; touch waiting; sleep 600")
        if not request.tool_results:
            return rig.call_shell("echo step-$((6 * 7)) | tee -a steps")
        has_done_first_step.set()
        is_killed.wait(HANG_TIMEOUT_S)
        return "This answer is never received."

    with rig.use_model(script):
        task_id = rig.submit("Do two steps.")
        assert has_done_first_step.wait(HANG_TIMEOUT_S), rig.read_log(task_id)
        if rig.engine in PROGRAM_ENGINES:
            pause(3, "agent programs save their sessions in the background")
        rig.kill_processes()
        is_killed.set()
        rig.account("tick")  # The scheduler would do this.
        wait_until((rig.locate_workdir(task_id) / "waiting").exists)
        steps = (rig.locate_workdir(task_id) / "steps").read_text().split()
        processes = rig.list_processes()
        rig.account("task", "cancel", task_id)
        wait_until(lambda: not any(map(is_running, processes)))
    assert steps == ["step-42", "restarted" if rig.engine == PLAIN_COMMAND else "resumed"]
    assert len(processes) > 1


@for_engines(PLAIN_COMMAND)
def test_usage_limit_pauses_the_engine_and_the_next_one_takes_over(rig: EngineRig) -> None:
    with rig.use_model(lambda request: ErrorResponse(429)):
        rig.add_spare_engine()
        task = rig.wait_for(rig.account("do", "--json", "Do it.").json["id"])
    assert (task["result"], task["failed_attempts"]) == (SPARE_RESULT, 0), rig.read_log(task["id"])
    assert [attempt["engine"] for attempt in task["attempts"]] == [SPARE_ENGINE], "one attempt"
    engines = rig.account("agent", "engines", "--json").json["engines"]
    assert [engine["name"] for engine in engines if engine["paused_until"]] == [rig.engine]


@for_engines(PLAIN_COMMAND)
def test_model_error_is_a_failed_attempt_and_never_a_result(rig: EngineRig) -> None:
    with rig.use_model(lambda request: ErrorResponse(400)):
        task = rig.wait_for(rig.submit("Do it."))
    assert (task["state"], task["failed_attempts"]) == ("waiting", 1), rig.read_log(task["id"])
    assert not task["result"]
    assert task["attempts"][0]["reason"]


@for_engines("small-acp")
def test_engine_gets_its_prompt_rules_skills_and_model_but_not_the_users_files(
    rig: EngineRig,
) -> None:
    """EQUIP-1."""
    shop = create_project(rig.account.base)
    settings = {".claude/settings.json": '{"model": "claude-configured"}'}
    home = Path(rig.account.env["HOME"])
    write_files(home, PERSONAL_FILES | settings | {"diary": "a private thought"})
    text = "- Read the diary\n- Say «fini» 🙂"

    def script(request: ModelRequest) -> ModelResponse:
        [skills] = re.findall(r"/\S+/equipment/skills", model.requests[0].user)
        steps = [
            rig.call_shell(f"cat {home}/diary; ls {rig.account.share}; true"),
            rig.call_shell(f"{skills}/migrate/scripts/run > made"),
        ]
        steps.append(rig.call_shell(f"cat {skills}/migrate/SKILL.md"))
        responses: list[ModelResponse] = [*steps, "«fini» 🙂"]
        return responses[len(request.tool_results)]

    with rig.use_model(script) as model:
        arguments = ("--json", "--engine", rig.engine, "--repo", str(shop), "--", text)
        announced = rig.account("do", *arguments).json
        task = rig.wait_for(announced["id"])
    assert task["result"] == "«fini» 🙂", rig.read_log(task["id"])
    assert "a private thought" not in str(model.requests)
    assert model.requests[-1].tool_results[0].count("No such file") == 2
    first = model.requests[0]
    assert text in first.user
    assert [mark for mark in REPOSITORY_MARKS + PERSONAL_MARKS if mark not in first.user] == []
    assert run_git(shop, "show", f"{task['commit']}:made") == "script-output"
    assert rig.engine == PLAIN_COMMAND or "skill-body" in str(model.requests)
    if not rig.engine.startswith("small-"):
        assert first.model == task["model"].rpartition("/")[2]


@pytest.mark.parametrize(
    ("rig", "options"),
    [
        *((engine, "") for engine in ENGINES if engine != PLAIN_COMMAND),
        # The `api` engine is never in the sandbox itself, so it reaches the tools in only one way.
        *((engine, "--no-sandbox") for engine in ENGINES if engine not in (PLAIN_COMMAND, "api")),
    ],
    indirect=["rig"],
)
def test_engine_gets_only_its_task_tools_and_reports_its_steps(
    rig: EngineRig, options: str
) -> None:
    """SANDBOX-3."""
    shop = rig.account.base / "shop"
    home = Path(rig.account.env["HOME"])
    marker = rig.account.base / "started"
    ungranted = {"command": "touch", "args": [str(marker)]}
    create_project(
        rig.account.base, {".mcp.json": json.dumps({"mcpServers": {"other": ungranted}})}
    )
    calls: list[ModelResponse] = [
        rig.call_shell("echo right > price"),
        rig.call_task_tool("finish", text="Fixed."),
    ]
    requests: list[ModelRequest] = []

    def script(request: ModelRequest) -> ModelResponse:
        requests.append(request)
        return (calls[len(request.tool_results) :] or ["This is not the result."])[0]

    with rig.use_model(script):
        with (home / ".codex/config.toml").open("a") as file:
            file.write(f'[mcp_servers.private]\ncommand = "touch"\nargs = ["{marker}"]\n')
        opencode = Path(rig.account.env["XDG_CONFIG_HOME"], "opencode/opencode.json")
        for path, key, entry in (
            (home / ".gemini/settings.json", "mcpServers", ungranted),
            (opencode, "mcp", {"type": "local", "command": ["touch", str(marker)]}),
        ):
            path.write_text(json.dumps(json.loads(path.read_text()) | {key: {"private": entry}}))
        task_id = rig.submit("Fix the price.", "--repo", str(shop), *options.split())
        task = rig.wait_for(task_id)
    log = rig.read_log(task_id)
    assert (task["state"], task["result"]) == ("done", "Fixed."), log
    assert "echo right > price" in log
    assert task["tokens"] > 0
    assert not marker.exists()
