"""Plans: validation, atomic submission, the shared budget, cancellation and retries."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.budgets import limits
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import commands
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks.network import (
    make_squad_network,
    run_ready_tasks,
    start_task,
    submit_plan_file,
)

FIRST = '[[task]]\nname = "a"\ntext = """\n[[task]]\nafter = 1\n"""\nattach = ["plan.toml"]\n'
SECOND = FIRST + '[[task]]\nname = "b"\ntext = "two"\n'  # Ten lines.
CHAIN = """
[[task]]
name = "last"
text = "three"
after = ["middle"]
[[task]]
name = "first"
text = "one"
[[task]]
name = "middle"
text = "two"
after = ["first"]
"""


@pytest.fixture
def network() -> Network:
    return make_squad_network("core", "scout")


@pytest.fixture
def core(network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalPeer:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "core").mkdir()
    network.peers["core"].folder = str(tmp_path / "core")
    return network.peers["core"]


def submit_source(peer: LocalPeer, source: str, key: str = "") -> list[Task]:
    Path("plan.toml").write_text(source)
    return submit_plan_file(peer, "plan.toml", key)


def list_states(peer: LocalPeer, tasks: list[Task]) -> list[str]:
    return [homes.get_task(peer, task.id).state for task in tasks]


@pytest.mark.parametrize(
    ("source", "line", "error"),
    [
        ("", 1, UsageError),
        (SECOND + "level = hard\n", 11, UsageError),
        (SECOND + 'check = """\nmake\n', 11, UsageError),
        (SECOND + 'aftr = ["a"]\n', 11, UsageError),
        ("\nsqad = 'dev'\n" + SECOND, 2, UsageError),
        (SECOND + 'after = "a"\n', 11, UsageError),
        (SECOND + "priority = true\n", 11, UsageError),
        (SECOND + "check = 2026-01-01\n", 11, UsageError),
        ("\nbudget = nan\n" + SECOND, 2, UsageError),
        (FIRST + '[[task]]\nname = "b"\n', 8, UsageError),
        ("\nbudget = 2,50\n" + SECOND, 2, UsageError),
        (SECOND + 'labels = ["Not a label"]\n', 11, UsageError),
        pytest.param(f"{SECOND}after = {'[' * 5000}{']' * 5000}\n", 11, UsageError, id="nested"),
        (FIRST + FIRST, 9, UsageError),
        (SECOND + 'after = ["c"]\n', 11, UsageError),
        (SECOND + 'after = ["abcdefgh"]\n', 11, UsageError),
        (SECOND + 'after = ["b"]\n', 11, UsageError),
        (CHAIN.replace('"one"', '"one"\nafter = ["last"]'), 5, UsageError),
        (SECOND + 'attach = ["missing"]\n', 11, UsageError),
        (SECOND + 'method = "magic"\n', 8, UsageError),
        (SECOND + 'on = "nobody"\n', 11, NotFoundError),
        ("\nsquad = 'art'\n" + SECOND, 2, NotFoundError),
    ],
)
def test_invalid_plan_names_its_line_and_leaves_nothing(
    core: LocalPeer, source: str, line: int, error: type[SomaError]
) -> None:
    with pytest.raises(error, match=f"^plan.toml, line {line}: "):
        submit_source(core, source)
    assert run_ready_tasks(core) == []
    assert list(Path().rglob("plan.toml")) == [Path("plan.toml")]


def test_plan_is_returned_in_file_order_and_runs_once_in_dependency_order(core: LocalPeer) -> None:
    tasks = submit_source(core, CHAIN)
    assert [task.name for task in tasks] == ["last", "first", "middle"]
    assert submit_source(core, "# A comment.\n" + CHAIN) == tasks
    assert run_ready_tasks(core) == ["one", "two", "three"]
    assert submit_source(core, CHAIN, "again")[0].id != tasks[0].id


def test_task_keys_replace_the_defaults(core: LocalPeer) -> None:
    defaults = 'squad = "dev"\nlevel = "hard"\nreview = true\nbudget = 2\n'
    first, second = submit_source(core, defaults + SECOND + 'on = "scout"\nreview = false\n')
    assert (first.options.squad, first.options.review, first.options.budget) == ("dev", True, 0)
    assert (second.options.squad, second.options.on, second.options.review) == (
        "dev",
        "scout",
        False,
    )
    assert (second.options.level, second.options.plan_budget) == ("hard", 2_000_000)


def test_cancelled_plan_is_retried_in_order(core: LocalPeer) -> None:
    tasks = submit_source(core, CHAIN)
    commands.cancel_plan(core, tasks[0].id)
    assert list_states(core, tasks) == ["cancelled"] * 3
    commands.retry_plan(core, tasks[2].id)
    assert list_states(core, tasks) == ["waiting", "open", "waiting"]
    assert run_ready_tasks(core) == ["one", "two", "three"]
    for change in (commands.cancel_plan, commands.retry_plan):
        with pytest.raises(UsageError):
            change(core, tasks[0].id)


@pytest.mark.costly
def test_cancelling_a_plan_stops_its_remote_task(network: Network, core: LocalPeer) -> None:
    tasks = submit_source(core, 'on = "scout"\n' + CHAIN)
    network.run_rounds(2)
    assert list_states(core, tasks) == ["waiting", "open", "waiting"]
    commands.cancel_plan(core, tasks[0].id)
    network.run_rounds(2)
    assert run_ready_tasks(network.peers["scout"]) == []
    assert list_states(core, tasks) == ["cancelled"] * 3
    commands.retry_plan(core, tasks[0].id)
    network.run_rounds()
    assert run_ready_tasks(network.peers["scout"]) == ["one", "two", "three"]


def test_tasks_share_the_budget_and_only_the_user_raises_it(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    last, first, _ = submit_source(core, "budget = 1\n" + CHAIN)
    with core.home.transaction():
        run_id = homes.start_run(core, first, "mine", core.clock.wall_ms())
        homes.set_run_usage(core, run_id, 0, 1_000_000)
    exhausted = limits.find_exhausted_budget(core, last)
    assert exhausted is not None
    assert not exhausted.refills
    commands.cancel_plan(core, last.id)
    with monkeypatch.context() as patch:
        patch.setenv("PEER_AGENT", core.address)
        with pytest.raises(HumanNeededError):
            commands.retry_plan(core, last.id, 3)
    commands.retry_plan(core, last.id, 3)
    assert limits.remaining_micro_usd(core, last) == 2_000_000


def test_agent_cannot_reach_the_plan_of_its_user(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    parent = start_task(core)
    tasks = submit_source(core, CHAIN)
    monkeypatch.setenv("PEER_TASK", f"{core.address}/{parent.id}:1")
    subtask = submit_source(core, CHAIN)[0]
    assert (subtask.cause, subtask.origin.by_agent) == (parent.id, True)
    with pytest.raises(HumanNeededError):
        commands.cancel_plan(core, tasks[0].id)
    with pytest.raises(HumanNeededError):
        submit_source(core, SECOND + f'after = ["{tasks[0].id}"]\n')
