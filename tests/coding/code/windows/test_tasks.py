"""Tasks run on Windows: repositories, checks, each kind of engine, and the lack of a sandbox."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.home import lock
from peer.platform.programs import require_program
from tests.engines.programs.model import ModelRequest, ModelResponse, serve_model
from tests.engines.programs.support import shell_call, task_tool_call
from tests.support.agents.fake_acp_agent import FakeAcpAgent
from tests.support.portable_account import PortableAccount, open_account
from tests.support.repositories import run_git

pytestmark = [pytest.mark.integration, pytest.mark.windows, pytest.mark.timeout(600)]


@pytest.fixture
def account(tmp_path: Path) -> Iterator[PortableAccount]:
    with open_account(tmp_path) as account:
        del account.env["PEER_WORK_SANDBOX"]
        account("config", "set", "work.shell", "yes")
        yield account


def install_with_npm_shim(account: PortableAccount, name: str, program: Path) -> None:
    """Put a program on the account's PATH, behind a shim that npm's own library writes."""
    node = require_program("node")
    library = Path(node).parent / "node_modules/npm/node_modules/cmd-shim"
    prefix = account.base / "npm"
    (prefix / "node_modules").mkdir(parents=True)
    target = str(shutil.copy(program, prefix / "node_modules"))
    script = "require(process.argv[1])(...process.argv.slice(2))"
    account.run([node, "-e", script, str(library), target, str(prefix / name)]).check_returncode()
    account.env["PATH"] = f"{prefix}{os.pathsep}{account.env['PATH']}"


def test_repository_task_is_set_up_checked_repaired_and_merged(account: PortableAccount) -> None:
    shop = account.base / "shop"
    (shop / "data").mkdir(parents=True)
    (shop / "data/price").write_text("0\n")
    (shop / ".peer.toml").write_text('setup = "echo x > built"\ncheck = "test -f built"\n')
    run_git(shop, "init", "-q")
    run_git(shop, "config", "user.name", "kay")
    run_git(shop, "config", "user.email", "kay@example.org")
    run_git(shop, "add", ".")
    run_git(shop, "commit", "-qm", "Open the shop")
    read_price = "price = int(open('data/price').read())\n"
    edit = "print(price + 1, file=open('data/price', 'w'))\nopen('data/café', 'w')\nprint('Done.')"
    account("config", "set", "engines.edit", account.write_script("edit.py", read_price + edit))
    check = account.write_script("check.py", read_price + "assert price == 2")

    account(
        "do", "--wait", "--timeout=500", "--engine=edit", "--repo=shop", "--check", check, "Fix it."
    )
    account("task", "merge")

    assert (shop / "data/price").read_text() == "2\n"
    assert (shop / "data/café").exists()
    assert not (shop / "built").exists()
    assert run_git(shop, "status", "--porcelain") == ""


def test_without_git_a_shell_task_runs_in_cmd_and_a_check_waits(account: PortableAccount) -> None:
    account.env["PATH"] = os.path.dirname(sys.executable)
    task = account.run_task("--method=shell", 'echo %OS%> "a b"\ntype "a b"\necho 2')
    assert (task.state, task.result) == ("done", "Windows_NT\n2"), task.reason
    task = account.run_task("--method=shell", "--check", "echo x; false", "echo 1")
    assert task.state == "merging"
    assert "install Git for Windows" in str(task.reason)


def test_own_task_runs_unconfined_with_a_warning(account: PortableAccount) -> None:
    result = account("do", "--wait", "--method=shell", "echo $((6 * 7))")
    assert result.stdout.strip() == "42"
    assert "full permissions; run the peer in WSL 2" in " ".join(result.stderr.split())


def test_npm_installed_claude_gets_its_tools_and_a_shell_only_for_the_users_task(
    account: PortableAccount,
) -> None:
    install_with_npm_shim(account, "claude", Path(__file__).with_name("claude_stand_in.js"))
    # The user goes first, because an agent's task uses the PATH that the user's commands had.
    for agent, has_shell in (("", True), ("kay", False)):
        account.env["PEER_AGENT"] = agent
        task = account.run_task("--engine=claude", "List your arguments.")
        assert task.state == "done", task.reason
        arguments = json.loads(task.result or "")
        assert ("Bash" in arguments[arguments.index("--allowedTools") + 1]) is has_shell


def test_built_in_agent_uses_its_shell_and_the_tasks_tools(account: PortableAccount) -> None:
    def respond(request: ModelRequest) -> ModelResponse:
        if not request.tool_results:
            return shell_call("api", "echo café $((6 * 7))")
        if len(request.tool_results) == 1:
            return task_tool_call("api", "finish", text=request.tool_results[0])
        return "Finished."

    with serve_model(respond) as model:
        account.env["ANTHROPIC_API_KEY"] = "unused"
        account("config", "set", "api.paid", "yes")
        account("config", "set", "api.url", model.url)
        task = account.run_task("--engine=api", "Multiply.")
    assert task.result == "café 42\n[Exit status 0]", task.reason


def test_worker_that_a_task_asks_for_outlives_that_task(account: PortableAccount) -> None:
    account("config", "set", "work.slots", "2")
    source = """
import json, os, subprocess, sys, time
os.environ["PEER_AGENT"] = "kay"
def peer(*arguments):
    return json.loads(subprocess.check_output([sys.executable, "-m", "peer", *arguments, "--json"]))
task_id = peer("do", "sleep 300 seconds")["id"]
while peer("task", "show", task_id)["state"] != "running":
    time.sleep(1)
"""
    account("config", "set", "methods.submit", account.write_script("submit.py", source))
    task = account.run_task("--method=submit", "Start another task.")
    assert task.state == "done", task.reason
    (lock_file,) = account.base.glob("home/**/worker-1.lock")
    assert lock.is_held(str(lock_file.parent), lock_file.name)


def test_acp_agent_configured_with_windows_paths_answers(
    account: PortableAccount, tmp_path: Path
) -> None:
    agent = FakeAcpAgent(tmp_path)
    agent.write_script([{"say": "Café 🙂"}])
    account("config", "set", "acp.fake", agent.command)
    task = account.run_task("--engine=fake", "Answer.")
    assert task.result == "Café 🙂", task.reason


def test_features_that_windows_lacks_fail_with_a_remedy(account: PortableAccount) -> None:
    install_with_npm_shim(account, "claude", Path(__file__).with_name("claude_stand_in.js"))
    account("config", "set", "work.wrap", sys.executable)
    task = account.run_task("--method=shell", "echo 1")
    assert task.state == "failed"
    assert "work.wrap is not supported on Windows" in str(task.reason)
