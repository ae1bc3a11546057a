"""A plan is submitted in the evening, runs in the sandbox on two other machines, and is merged.

Each machine has its own home. They share only a directory or a git remote, and the laptop is gone
during the night.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.engines.sandbox.support import stop_workers
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.repositories import run_git
from tests.support.servers.git_servers import https_server

__all__ = ["https_server"]

pytestmark = pytest.mark.slow

TIMEOUT_S = 400  # Generous, because the machine may be busy.
# The sides of the diamond conflict, `docs` fails its first check and `colour` asks a question.
PREDECESSORS = {
    "core": [],
    "left": ["core"],
    "right": ["core"],
    "join": ["left", "right"],
    "docs": ["join"],
    "colour": [],
}
AGENT = f"""
import json, re, sys
from pathlib import Path

prompt = sys.argv[1]
name = re.search(r"STEP:(\\w+)", prompt)[1]
assert Path("deps").exists(), "setup has not run"
for predecessor in {PREDECESSORS!r}[name]:
    assert Path(predecessor + ".txt").exists(), "the work of " + predecessor + " is missing"
output, content, reply = Path(name + ".txt"), "fine", {{"result": "finished " + name}}
if name in ("left", "right"):
    entries = {{line for line in Path("list.txt").read_text().splitlines() if line.isalpha()}}
    Path("list.txt").write_text("".join(entry + "\\n" for entry in sorted(entries | {{name}})))
elif name == "docs" and not output.exists():
    content = "BROKEN"
elif name == "colour" and "ANSWER:blue" in prompt:
    content = "blue" if Path("scratch").exists() else "blue, in a new worktree"
elif name == "colour":
    Path("scratch").touch()
    reply = {{"question": "Which colour?"}}
output.write_text(content)
print(json.dumps(reply))
"""
FILES = {
    "agent.py": AGENT,
    "list.txt": "first\n",
    ".gitignore": "deps\nscratch\n",
    ".peer.toml": 'setup = "touch deps"\ncheck = "test -f deps && ! grep BROKEN *.txt"\n',
}
MORNING_STATES = dict.fromkeys(PREDECESSORS, "done") | {"colour": "needs_input"}


class Team:
    """A laptop with a repository, and the squad dev, which the server coordinates."""

    def __init__(self, base: Path, search_path: str, share: str) -> None:
        self.base = base
        self.repository = base / "laptop/shop"
        self.repository.mkdir(parents=True)
        self.machines = {
            name: self._add_machine(name, search_path) for name in ("laptop", "server", "desktop")
        }
        self.laptop = self.machines["laptop"]
        self.laptop.base = self.repository
        for name, content in FILES.items():
            (self.repository / name).write_text(content)
        (base / "laptop/.gitconfig").write_text("[user]\nname = kay\nemail = kay@example.org\n")
        self.git("init", "--quiet", "--initial-branch=main")
        self.commit("Begin")
        self.laptop("init", share, "--as", "kay", "--no-passphrase", "--every", "never")
        for name in ("server", "desktop"):
            code = self.laptop("member", "invite", name, "--squad", "dev", "--json").json["code"]
            machine = self.machines[name]
            machine("join", share, "--code", code, "--every", "never")
            machine("config", "set", "engines.stub", f"{Path(sys.executable).resolve()} agent.py")
            for level in ("light", "normal", "hard"):
                machine("config", "set", f"work.{level}", "stub")
        for machine in [*self.machines.values()] * 2:
            machine("tick")

    def _add_machine(self, name: str, search_path: str) -> PeerCli:
        user = self.base / name
        user.mkdir(exist_ok=True)
        variables = {"HOME": str(user), "PEER_HOME": str(user / "home"), "PATH": search_path}
        return PeerCli(user, variables | {"PEER_WORK_SANDBOX": ""})

    def git(self, *arguments: str) -> str:
        return run_git(self.repository, *arguments).strip()

    def commit(self, message: str) -> None:
        self.git("add", ".")
        self.git("commit", "--quiet", "--message", message)

    def submit_plan(self) -> dict[str, str]:
        """Submit all tasks, and return their IDs by name."""
        tables = [
            f'[[task]]\nname = "{name}"\ntext = "STEP:{name}"\nafter = {json.dumps(after)}\n'
            for name, after in PREDECESSORS.items()
        ]
        plan = self.base / "plan.toml"
        plan.write_text("\n".join(['squad = "dev"', *tables]))
        tasks = self.laptop("do", "--plan", str(plan), "--json").json["tasks"]
        assert {(task["state"], task["coordinator"]) for task in tasks} == {("submitted", "server")}
        return {task["name"]: task["id"] for task in tasks}

    def tick_until(self, names: Sequence[str], states: Mapping[str, str]) -> None:
        """Tick some machines until the first of them shows these states, by task name."""

        def tick_and_list() -> Any:
            for name in names:
                self.machines[name].run(("tick",))
            return self.machines[names[0]]("task", "list", "--all", "--json").json

        def has_states(tasks: Any) -> bool:
            if states.items() <= {task["name"]: task["state"] for task in tasks}.items():
                return True
            assert not [
                (task["name"], task["reason"]) for task in tasks if task["state"] == "failed"
            ]
            return False

        wait_until(tick_and_list, satisfies=has_states, timeout_s=TIMEOUT_S)

    def switch_off(self, name: str) -> None:
        """Make a machine's processes, home and repository unreachable."""
        stop_workers(self.base / name / "home")
        (self.base / name).rename(self.base / f"{name}.off")

    def switch_on(self, name: str) -> None:
        (self.base / f"{name}.off").rename(self.base / name)

    def show(self, task_id: str) -> Any:
        return self.laptop("task", "show", task_id, "--json").json

    def check_merge(self, ids: Mapping[str, str]) -> None:
        """Merge after the user's branch has moved, and check that it gets each task once."""
        (self.repository / "mine.txt").write_text("written meanwhile")
        self.commit("Move the branch")
        assert sorted(self.laptop("task", "merge", "--json").json["merged"]) == sorted(ids.values())
        trailers = re.findall(r"Peer-Task: (\w+)", self.git("log", "main"))
        assert sorted(trailers) == sorted(ids.values())
        assert self.git("show", "main:list.txt").split() == ["first", "left", "right"]
        assert self.git("show", "main:docs.txt") == "fine"
        assert self.git("show", "main:mine.txt") == "written meanwhile"
        assert self.git("status", "--porcelain") == ""
        assert self.git("branch", "--format=%(refname:short)") == "main"
        assert len(self.git("worktree", "list").splitlines()) == 1


@pytest.fixture(params=["directory", "git"])
def team(account: PeerCli, request: pytest.FixtureRequest) -> Iterator[Team]:
    base = account.base / "team"
    share = str(base / "drive")
    if request.param == "git":
        share = request.getfixturevalue("https_server").create_repository()
    yield Team(base, account.env["PATH"], share)
    for name in ("laptop", "server", "desktop"):
        stop_workers(base / name / "home")


def test_plan_is_done_while_the_laptop_is_off_and_merged_in_the_morning(team: Team) -> None:
    """TEAM-71."""
    start = team.git("rev-parse", "main")
    ids = team.submit_plan()
    team.switch_off("laptop")
    team.tick_until(("server", "desktop"), MORNING_STATES)
    team.switch_on("laptop")
    team.tick_until(("laptop",), MORNING_STATES)

    tasks = {name: team.show(task_id) for name, task_id in ids.items()}
    outcomes = {
        name: [attempt["outcome"] for attempt in task["attempts"]] for name, task in tasks.items()
    }
    assert sorted([outcomes["left"], outcomes["right"]]) == [["conflict", "landed"], ["landed"]]
    assert outcomes["docs"] == ["check_failed", "landed"]
    for name, task in tasks.items():
        assert len({attempt["worker"] for attempt in task["attempts"]}) == 1, name
        assert bool(task["commit"]) == (name != "colour")
    assert tasks["core"]["worker"] == "desktop", "the coordinator prefers other members"
    assert "finished core" in team.laptop("task", "log", ids["core"]).stdout
    assert (team.git("rev-parse", "main"), team.git("status", "--porcelain")) == (start, "")
    assert "+left" in team.laptop("task", "diff", ids["left"]).stdout
    assert "Which colour?" in team.laptop("status", "report").stdout

    team.laptop("task", "answer", ids["colour"], "ANSWER:blue")
    team.tick_until(("laptop", "server", "desktop"), {"colour": "done"})
    team.check_merge(ids)
    assert team.git("show", "main:colour.txt") == "blue", "the answer resumed the same worktree"


def test_plan_moves_from_a_dead_coordinator_without_repeating_landed_work(team: Team) -> None:
    """TEAM-75."""
    ids = team.submit_plan()
    team.tick_until(("laptop", "server", "desktop"), {"core": "done", "colour": "needs_input"})
    team.switch_off("server")
    team.laptop("task", "answer", ids["colour"], "ANSWER:blue")
    team.laptop("halt", "server", "--reason", "It is broken.")  # It gets no more attempts.
    moved = team.laptop("task", "move", "--from", "server", "--to", "desktop", "--json").json
    assert {task["id"] for task in moved["tasks"]} == {*ids.values()}
    team.tick_until(("laptop", "desktop"), dict.fromkeys(ids, "done"))
    assert len(team.show(ids["core"])["attempts"]) == 1
    team.check_merge(ids)
    assert team.git("show", "main:colour.txt").startswith("blue")
