"""`peer do`: the current repository, plans, and warnings about a sleeping submitter."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.operations.task import cancel_task
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.waiting import wait_for_tasks
from peer.interfaces.api.peer import Peer
from tests.support.peer_cli import PeerCli, make_network
from tests.support.repositories import finish_with_output, run_git
from tests.support.tasks.cli import add_script_engine

pytestmark = pytest.mark.integration

PLAN = """
[[task]]
name = "second"
text = "echo two"
after = ["first"]
[[task]]
name = "first"
text = "list the files"
"""


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Return a peer whose commands run in a repository, and whose agent enginess its directory."""
    network = make_network(tmp_path)
    network.env["PEER_NAME"] = "core"
    add_script_engine(network, "lister", finish_with_output("echo files:; ls"))
    shop = tmp_path / "shop"
    shop.mkdir()
    run_git(shop, "init", "-q", "-b", "main")
    commit_file(shop, "price.txt")
    return PeerCli(shop, {"PEER_HOME": str(network.home), "PEER_NAME": "core"})


def commit_file(repository: Path, name: str) -> None:
    (repository / name).touch()
    run_git(repository, "add", name)
    run_git(repository, "commit", "-qm", name)


def halt_workers(peer: PeerCli) -> None:
    """Form a squad and halt it, so that no task starts in the background."""
    peer("squad", "add", "dev", "core", "scout")
    peer("halt", "--reason", "test")


def submit_and_get_repo(peer: PeerCli, *options: str, env: dict[str, str] | None = None) -> str:
    task_id = peer("do", "--json", "work", *options, env=env).json["id"]
    return str(peer("task", "show", task_id, "--json").json["options"].get("repo") or "")


def test_local_agent_works_in_the_current_repository(peer: PeerCli) -> None:
    assert "price.txt" in peer("do", "--wait", "list the files").stdout
    assert "price.txt" not in peer("do", "--wait", "--no-repo", "list the files").stdout
    peer("do", "--repo", ".", "--no-repo", "work", code=2)
    run_git(peer.base, "branch", "-m", "main", "other")
    run_git(peer.base, "checkout", "-q", "--orphan", "empty")
    assert "--no-repo" in peer("do", "work", code=2).stderr
    assert peer("do", "--wait", "echo hello").stdout == "hello\n"


def test_repository_is_not_implied_for_agents_homes_or_other_peers(peer: PeerCli) -> None:
    halt_workers(peer)
    assert not submit_and_get_repo(peer, env={"PEER_AGENT": "core"})
    assert not submit_and_get_repo(peer, env={"HOME": str(peer.base)})
    (peer.base / ".peer.toml").touch()
    run_git(peer.base, "add", ".peer.toml")
    assert not submit_and_get_repo(peer, "--on", "scout")
    commit_file(peer.base, ".peer.toml")
    assert submit_and_get_repo(peer, "--on", "scout") == str(peer.base.resolve())


def test_remote_work_is_reported_as_unconfirmed_without_a_terminal(peer: PeerCli) -> None:
    commit_file(peer.base, ".peer.toml")
    (peer.base / "plan.toml").write_text(f'on = "scout"\n{PLAN}')
    for arguments in (("--on", "scout", "count the files"), ("--plan", "plan.toml")):
        document = peer("do", "--json", *arguments).json
        assert (document["may_sleep"], document["start"]["stage"]) == (False, "accepting")


@pytest.mark.parametrize("path", ["plan.toml", "plans/night.toml"])
def test_plan_file_does_not_count_as_an_uncommitted_change(peer: PeerCli, path: str) -> None:
    halt_workers(peer)
    plan = peer.base / path
    plan.parent.mkdir(exist_ok=True)
    plan.write_text(PLAN)
    assert "uncommitted" not in peer("do", "--plan", path).stderr
    plan.with_name("draft.txt").touch()
    assert "uncommitted" in peer("do", "--plan", path, "--key", "again").stderr


def test_submission_says_whether_this_machine_has_to_stay_awake(peer: PeerCli) -> None:
    assert "may sleep" not in peer("do", "--on", "scout", "noop").stderr, "scout shares the home"
    scout = next(Path(peer.env["PEER_HOME"], "peers").glob("scout.*"))
    moved = scout.rename(peer.base.parent / "moved")
    assert "may sleep" not in peer("do", "--on", "scout", "noop").stderr, "it is not accepted"
    moved.rename(scout)
    halt_workers(peer)  # A halted peer sends nothing, so it must not sleep yet.

    def submit(*arguments: str) -> tuple[str, bool]:
        result = peer("do", "--json", *arguments, "noop")
        assert "may sleep" not in result.stderr
        return result.json["coordinator"], "awake" in result.stderr

    local = peer("do", "--json", "noop").json["id"]
    assert submit() == ("core", False)
    assert submit("--on", "scout") == ("scout", False)
    assert submit("--squad", "dev") == ("core", True)
    assert submit("--on", "scout", "--after", local) == ("core", True)
    assert submit("--on", "scout", "--every", "0 7 * * *") == ("core", True)


def test_plan_runs_once_for_each_commit(peer: PeerCli) -> None:
    (peer.base / "plan.toml").write_text(PLAN)
    command = ("do", "--plan", "plan.toml", "--wait", "--json")
    second, first = peer(*command).json["tasks"]
    assert (second["name"], second["result"]) == ("second", "two")
    assert "price.txt" in first["result"]
    assert peer(*command).json["tasks"][0]["id"] == second["id"]
    commit_file(peer.base, "stock.txt")
    assert "stock.txt" in peer(*command).json["tasks"][1]["result"]
    peer(*command, "--level", "hard", code=2)
    peer(*command, "text", code=2)


def test_name_in_a_plan_selects_a_task_unless_it_is_ambiguous(peer: PeerCli) -> None:
    halt_workers(peer)
    (peer.base / "plan.toml").write_text(PLAN)
    command = ("do", "--plan", "plan.toml", "--no-repo", "--json", "--key")
    old, new = (peer(*command, key).json["tasks"][0]["id"] for key in "ab")
    peer("task", "cancel", "second", code=2)
    peer("task", "cancel", old)
    assert peer("task", "show", "second", "--json").json["id"] == new
    (peer.base / "plan.toml").write_text(PLAN.replace("second", old[:8]))
    peer(*command, "c")
    assert peer("task", "show", old[:8], "--json").json["id"] == old


def test_waiting_reports_each_change_of_the_task(peer: PeerCli) -> None:
    halt_workers(peer)
    states: list[str] = []
    with Peer.open(name="core", home=peer.env["PEER_HOME"]) as api:

        def cancel_once(task: TaskSummary) -> None:
            states.append(task.state)
            if len(states) == 1:
                cancel_task(api.local, task.id)

        task_id = peer("do", "--json", "noop").json["id"]
        [task] = wait_for_tasks(api.local, [task_id], 120, on_change=cancel_once)
    assert (len(states), task.state) == (1, "cancelled")


def test_waiting_for_a_plan_ends_at_a_review_or_a_cancellation(peer: PeerCli) -> None:
    (peer.base / "plan.toml").write_text(PLAN + "review = true\n")
    command = ("do", "--plan", "plan.toml", "--no-repo", "--wait", "--json")
    tasks = peer(*command, code=6).json["tasks"]
    assert [task["state"] for task in tasks] == ["waiting", "review"]
    stopped = peer("task", "cancel", tasks[0]["id"], "--plan", "--json").json["tasks"]
    assert [task["state"] for task in stopped] == ["cancelled"] * 2
    peer(*command, code=1)
    peer("do", "--plan", "plan.toml", "--no-repo", code=1)
    assert len(peer("task", "retry", tasks[0]["id"], "--plan", "--json").json["tasks"]) == 2
    peer(*command, code=6)


def test_repository_in_a_task_directory_is_not_implied(peer: PeerCli) -> None:
    """Its agent could have pointed the git directory at any other repository of the user."""
    halt_workers(peer)
    workdir = PeerCli(peer.base.parent).get_peer_dir("core") / "tasks/earlier/work"
    workdir.mkdir(parents=True)
    (workdir / ".git").write_text(f"gitdir: {peer.base / '.git'}\n")
    assert not submit_and_get_repo(PeerCli(workdir, peer.env))


def test_command_line_replaces_the_defaults_of_a_plan_but_not_a_tasks_keys(peer: PeerCli) -> None:
    halt_workers(peer)
    tasks = '[[task]]\nname = "a"\ntext = "noop"\n[[task]]\nname = "b"\ntext = "noop"\non = ""\n'
    (peer.base / "plan.toml").write_text(f'squad = "unknown"\n{tasks}')
    submitted = peer("do", "--plan", "plan.toml", "--on", "scout", "--json").json["tasks"]
    assert [task["coordinator"] for task in submitted] == ["scout", "core"]
