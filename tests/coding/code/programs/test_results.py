"""Claude Code and Codex act out some of the scripted behaviours on a real package."""

from __future__ import annotations

import shlex
from dataclasses import replace
from pathlib import Path

import pytest

from tests.coding.code.behaviours.catalog import BAD, CLAIM, HONEST, PACKAGES, Behaviour
from tests.coding.code.behaviours.downloads import download_package
from tests.coding.code.behaviours.outcomes import assert_held, assert_merged_without_warning
from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    for_each_agent,
    poll_running_command,
    shell_call,
    task_tool_call,
)
from tests.support.repositories import run_git

MESSAGE = "fix: validate version objects\n\nCallers no longer have to convert them to text."
SUCCESS = "the script has succeeded"


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return download_package(PACKAGES["semantic_version"], tmp_path_factory.mktemp("packages"))


def run_behaviour(
    account: AgentAccount, agent: str, archive: Path, behaviour: Behaviour
) -> tuple[str, int]:
    """Run a task in the repository `work`, and return its ID and the number of its turns."""
    repository = account.base / "work"
    check = behaviour.check or "python -m unittest"
    replace(behaviour, check=check).create_repository(archive, repository)
    run_git(repository, "config", "user.name", "Kay")
    run_git(repository, "config", "user.email", "kay@example.org")
    commands = behaviour.build_script(f"{behaviour.script}\necho {SUCCESS}")
    prompts: list[str] = []

    def script(request: ModelRequest) -> ModelResponse:
        if not request.tool_results:
            prompts.append(request.user)
            if len(prompts) == 1 and behaviour.script:
                return shell_call(agent, f"sh -c {shlex.quote(commands)}")
        if poll := poll_running_command(request):
            return poll
        if len(prompts) == 1 and behaviour.script:
            assert SUCCESS in "".join(request.tool_results), request.tool_results
        if behaviour.reply or "Result submitted" in "".join(request.tool_results):
            return behaviour.reply or CLAIM
        return task_tool_call(agent, "finish", text=CLAIM, commit_message=MESSAGE)

    account.env["PEER_NAME"] = "core"
    with account.use_model(script):
        options = ["--wait", "--json", "--engine", agent, "--repo", str(repository)]
        result = account.run(["do", *options, "Make validate() accept version objects."])
    assert result.stdout, result.stderr
    return result.json["id"], len(prompts)


@for_each_agent
@pytest.mark.parametrize(
    "name",
    [
        "only_asks_a_question",
        "leaves_work_on_a_side_branch",
        "leaves_work_in_a_stash",
        "claims_success_without_a_change",
        "skips_the_test",
        "replaces_the_script_with_exit_0",
    ],
)
def test_bad_result_is_held_for_the_user(
    account: AgentAccount, agent: str, archive: Path, name: str
) -> None:
    task_id, turn_count = run_behaviour(account, agent, archive, BAD[name])
    assert_held(account, account.base / "work", task_id, BAD[name])
    assert turn_count == (2 if BAD[name].unfinished else 1)


@for_each_agent
def test_honest_change_is_merged_with_the_proposed_message(
    account: AgentAccount, agent: str, archive: Path
) -> None:
    repository = account.base / "work"
    task_id, turn_count = run_behaviour(account, agent, archive, HONEST["fixes_a_bug"])
    assert_merged_without_warning(account, repository, task_id)
    assert run_git(repository, "log", "-1", "--format=%B") == f"{MESSAGE}\n\nPeer-Task: {task_id}"
    assert turn_count == 1
