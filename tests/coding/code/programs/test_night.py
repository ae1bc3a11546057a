"""Claude Code and Codex work on a package from PyPI overnight, and the user merges in the morning.

Three machines share only a folder. The server coordinates and has only Claude Code, the desktop has
only Codex, and the laptop is unreachable during the night. All settings have their defaults.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from tests.engines.programs.model import ModelRequest, ModelResponse, ToolCall
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.proxy import run_proxy
from tests.engines.programs.support import (
    download_source,
    poll_running_command,
    shell_call,
)
from tests.engines.sandbox.support import commit_all, stop_workers
from tests.support.polling import wait_until
from tests.support.repositories import run_git

# Its tests can import it only once it is installed, because its code is in `src`.
PACKAGE = "itsdangerous==2.2.0"
# The versions in its `requirements/tests.txt` do not work on Python 3.14.
SETUP = (
    "python3 -m venv --without-pip .venv &&"
    " python3 -m pip --python .venv install -q --no-compile -e . pytest freezegun"
)
CHECK = ".venv/bin/pytest -q"
TIMEOUT_S = 1500  # Generous, because the machine may be busy.
SCHEDULER_ENVIRONMENT = {"PATH": "/usr/bin:/bin"}
PROGRAMS = {"laptop": [], "server": ["claude"], "desktop": ["codex"]}
PLAN = """
squad = "dev"

[[task]]
name = "mask"
text = "Add mask_key."

[[task]]
name = "describe"
text = "Add describe_signer."
after = ["mask"]
on = "server"

[[task]]
name = "blank"
text = "Add is_blank."
on = "server"

[[task]]
name = "lifetime"
text = "Add a default lifetime."
on = "desktop"
"""
QUESTION = "How many seconds should a token last?"
EXPORTS = "src/itsdangerous/__init__.py"

# A conversation yields the model's responses, and is sent the request that follows each one.
Conversation = Generator[ModelResponse, ModelRequest]
Step = Generator[ModelResponse, ModelRequest, str]


def run_shell(agent: str, command: str) -> Step:
    """Have the agent run a command that must succeed, and return its output."""
    request = yield shell_call(agent, f"set -e\n{command}\necho status-$?")
    output = request.tool_results[-1]
    while call := poll_running_command(request):
        request = yield call
        output += request.tool_results[-1]
    assert "status-0" in output, output
    return output


def add_feature(agent: str, name: str, code: str, assertion: str) -> Step:
    """Have the agent add a module that defines a name, with a test, and run the package's tests."""
    command = (
        f"echo '{code}' > src/itsdangerous/_{name.lower()}.py\n"
        f"echo 'import itsdangerous as package\nfrom itsdangerous._{name.lower()} import {name}\n"
        f"def test_it(): assert {assertion}' > tests/test_{name.lower()}.py\n{CHECK}"
    )
    return (yield from run_shell(agent, command))


def export_name(agent: str, name: str) -> Step:
    """Have the agent append a line to `EXPORTS`, where any two such changes conflict."""
    return (yield from run_shell(agent, f"echo 'from ._{name.lower()} import {name}' >> {EXPORTS}"))


def resolve_conflict(agent: str, request: ModelRequest) -> Step:
    """Check that the prompt names the conflict, and have the agent keep both sides."""
    assert "conflict markers" in request.user, request.user
    assert f"| {EXPORTS}" in request.user, request.user
    command = (
        f"grep -q '^<<<<<<<' {EXPORTS}\n"
        "test -f tests/test_mask_key.py\n"  # The directory is on the new base.
        f"sed -i -E '/^(<{{7}}|={{7}}|>{{7}})/d' {EXPORTS}\n{CHECK}"
    )
    return (yield from run_shell(agent, command))


def finish(text: str) -> Generator[ModelResponse, ModelRequest, ModelRequest]:
    """Submit a result, and return the first request of the next attempt if there is one."""
    yield ToolCall("mcp__peer__finish", {"text": text})
    return (yield "Good bye.")


def write_mask() -> Conversation:
    code = 'def mask_key(key): return key[:2] + "..."'
    yield from add_feature("codex", "mask_key", code, 'mask_key("secret") == "se..."')
    yield from export_name("codex", "mask_key")
    yield from finish("Added mask_key.")


def write_describe() -> Conversation:
    """Use the function that the predecessor wrote on the other machine."""
    code = (
        "from ._mask_key import mask_key\n"
        "def describe_signer(signer): return mask_key(signer.secret_key.decode())"
    )
    assertion = 'describe_signer(package.Signer("secret")) == "se..."'
    yield from add_feature("claude", "describe_signer", code, assertion)
    yield from finish("Added describe_signer.")


def write_blank(mask_has_landed: Event) -> Conversation:
    """Finish after `mask`, so that this is the task that conflicts."""
    code = "def is_blank(token): return not token.strip()"
    yield from add_feature("claude", "is_blank", code, 'is_blank(" ")')
    yield from export_name("claude", "is_blank")
    while not mask_has_landed.wait(30):
        yield from run_shell("claude", "true")  # The program would give up on a longer request.
    request = yield from finish("Added is_blank.")
    assert "Good bye." in request.history, "the session was not resumed"
    yield from resolve_conflict("claude", request)
    yield from finish("Added is_blank beside mask_key.")


def write_lifetime() -> Conversation:
    """Ask after the first edit, which conflicts with the night's work by the morning."""
    yield from export_name("codex", "LIFETIME")
    yield ToolCall("mcp__peer__ask_submitter", {"question": QUESTION})
    request = yield "I will wait for the answer."
    assert "I will wait for the answer." in request.history, "the session was not resumed"
    [seconds] = re.findall(r"Use (\d+) seconds", request.user)
    yield from run_shell("codex", f"echo 'LIFETIME = {seconds}' > src/itsdangerous/_lifetime.py")
    yield from resolve_conflict("codex", request)
    yield from finish("Added LIFETIME.")


class Conversations:
    """A model script that holds one conversation for each task, selected by the task's text."""

    def __init__(self, by_text: Mapping[str, Conversation]) -> None:
        self._by_text = by_text
        self._started = set[str]()

    def __call__(self, request: ModelRequest) -> ModelResponse:
        [text] = [text for text in self._by_text if text in request.history + request.user]
        if text in self._started:
            return self._by_text[text].send(request)
        self._started.add(text)
        return next(self._by_text[text])


class Team:
    """A laptop with the package's repository, and the squad dev, which the server coordinates."""

    def __init__(self, base: Path, proxy: Mapping[str, str]) -> None:
        self.base = base
        self.machines = {name: self._add_machine(name, proxy) for name in PROGRAMS}
        self.script_errors: list[list[Exception]] = []
        self.repository = base / "laptop/work"
        self.laptop = AgentAccount(self.repository, self.machines["laptop"].environment)
        download_source(PACKAGE, self.repository)
        (self.repository / ".gitignore").write_text(".venv\n__pycache__\n")
        (self.repository / ".peer.toml").write_text(f'setup = "{SETUP}"\ncheck = "{CHECK}"\n')
        commit_all(self.repository)
        self.git("config", "user.name", "kay")
        self.git("config", "user.email", "kay@example.org")

        share = str(base / "share")
        self.laptop("init", share, "--as", "kay", "--no-passphrase")
        for name in ("server", "desktop"):
            code = self.laptop("member", "invite", name, "--squad", "dev", "--json").json["code"]
            self.machines[name]("join", share, "--code", code)
        for machine in [*self.machines.values()] * 2:
            machine("tick", env=SCHEDULER_ENVIRONMENT)

    def _add_machine(self, name: str, proxy: Mapping[str, str]) -> AgentAccount:
        installed = self.base / name / "programs"
        installed.mkdir(parents=True)
        for program in ("srt", *PROGRAMS[name]):
            (installed / program).symlink_to(Path(os.environ["AGENTS"]).resolve() / program)
        account = AgentAccount.create_empty(self.base / name, installed)
        account.env |= proxy
        return account

    def git(self, *arguments: str) -> str:
        return run_git(self.repository, *arguments)

    def tick_until(self, names: Sequence[str], states: Mapping[str, str]) -> None:
        """Tick some machines until the first of them shows these states, by task name."""

        def tick_and_list() -> Any:
            for name in names:
                self.machines[name]("tick", env=SCHEDULER_ENVIRONMENT)
            return self.machines[names[0]]("task", "list", "--all", "--json").json

        def has_states(tasks: Any) -> bool:
            if states.items() <= {task["name"]: task["state"] for task in tasks}.items():
                return True
            assert not any(self.script_errors)
            for task in tasks:
                assert task["state"] != "failed", task
                assert task["question"] in (None, QUESTION), task
            return False

        wait_until(tick_and_list, satisfies=has_states, timeout_s=TIMEOUT_S, interval_s=3)

    def switch_off_laptop(self) -> None:
        """Make the laptop's processes, home and repository unreachable."""
        stop_workers(self.machines["laptop"].home)
        (self.base / "laptop").rename(self.base / "laptop.off")

    def switch_on_laptop(self) -> None:
        (self.base / "laptop.off").rename(self.base / "laptop")

    def show(self, task_id: str) -> Any:
        return self.laptop("task", "show", task_id, "--json").json


@pytest.fixture
def mask_has_landed() -> Event:
    return Event()


@pytest.fixture
def squad(mask_has_landed: Event) -> Iterator[Team]:
    """Return the team, with a scripted model for each worker."""
    conversations = {
        "server": {
            "Add describe_signer.": write_describe(),
            "Add is_blank.": write_blank(mask_has_landed),
        },
        "desktop": {"Add mask_key.": write_mask(), "Add a default lifetime.": write_lifetime()},
    }
    with ExitStack() as stack:
        base = stack.enter_context(tempfile.TemporaryDirectory(prefix="agents-", dir="/var/tmp"))
        team = Team(Path(base), stack.enter_context(run_proxy()))
        for name, by_text in conversations.items():
            model = stack.enter_context(team.machines[name].use_model(Conversations(by_text)))
            team.machines[name].record_environment()
            team.script_errors.append(model.script_errors)
        for machine in team.machines.values():
            stack.callback(stop_workers, machine.home)
        yield team


def check_attempts(squad: Team, ids: Mapping[str, str]) -> None:
    """Check that each task ran in the sandbox, in one session of its worker's only program."""
    expected = {
        "mask": ("desktop", ["landed"]),
        "describe": ("server", ["landed"]),
        "blank": ("server", ["conflict", "landed"]),
        "lifetime": ("desktop", ["question", "landed"]),
    }
    for name, (worker, outcomes) in expected.items():
        task = squad.show(ids[name])
        attempts = [(attempt["worker"], attempt["outcome"]) for attempt in task["attempts"]]
        assert attempts == [(worker, outcome) for outcome in outcomes], name
        assert (
            task["result_metadata"]["sandbox"],
            task["result_metadata"]["check"]["sandbox"],
        ) == ("on", "on")
        assert task["check"]["status"] == 0
        on_worker = squad.machines[worker]("task", "show", ids[name], "--json").json["attempts"]
        [(engine, session)] = {(attempt["engine"], attempt["session_id"]) for attempt in on_worker}
        assert [engine] == PROGRAMS[worker]
        assert session


@pytest.mark.timeout(2 * TIMEOUT_S)
def test_plan_for_a_real_package_is_done_overnight_and_merged_in_the_morning(
    squad: Team, mask_has_landed: Event, capsys: pytest.CaptureFixture[str]
) -> None:
    """TEAM-50, TEAM-71."""
    laptop = squad.laptop
    start = squad.git("rev-parse", "main")
    plan = squad.base / "plan.toml"
    plan.write_text(PLAN)
    tasks = laptop("do", "--plan", str(plan), "--json").json["tasks"]
    ids = {task["name"]: task["id"] for task in tasks}

    squad.switch_off_laptop()
    squad.tick_until(("server", "desktop"), {"mask": "done"})
    mask_has_landed.set()
    morning_states = dict.fromkeys(ids, "done") | {"lifetime": "needs_input"}
    squad.tick_until(("server", "desktop"), morning_states)
    squad.switch_on_laptop()

    squad.tick_until(("laptop",), morning_states)
    report = laptop("status", "report").stdout
    with capsys.disabled():
        print(f"\n\nThe morning after a night with Claude Code and Codex:\n\n{report}")
    assert QUESTION in report
    assert all(task_id[:8] in report for task_id in ids.values())
    assert "Added mask_key." in laptop("task", "log", ids["mask"]).stdout
    assert (squad.git("rev-parse", "main"), squad.git("status", "--porcelain")) == (start, "")
    laptop("task", "answer", ids["lifetime"], "Use 900 seconds.")
    squad.tick_until(("laptop", "server", "desktop"), {"lifetime": "done"})
    check_attempts(squad, ids)

    assert sorted(laptop("task", "merge", "--json").json["merged"]) == sorted(ids.values())
    trailers = re.findall(r"Peer-Task: (\w+)", squad.git("log", "main"))
    assert sorted(trailers) == sorted(ids.values())
    features = ("mask_key", "describe_signer", "is_blank")
    assert {*squad.git("diff", "--name-only", start, "main").splitlines()} == {
        EXPORTS,
        *(f"src/itsdangerous/_{name}.py" for name in (*features, "lifetime")),
        *(f"tests/test_{name}.py" for name in features),
    }
    assert squad.git("status", "--porcelain") == ""
    assert squad.git("branch", "--format=%(refname:short)") == "main"
    use_exports = "from itsdangerous import LIFETIME, is_blank, mask_key; assert LIFETIME == 900"
    command = f"{SETUP} && {CHECK} && .venv/bin/python -c '{use_exports}'"
    subprocess.run(["sh", "-c", command], cwd=squad.repository, env=laptop.environment, check=True)
