"""Announcements of tasks in heartbeats, and the detection of overlapping work."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.tasks.dispatch.team_work import find_overlapping_work, list_active_work
from peer.extensions.tasks.overlap import (
    publish_announcements,
)
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.submission import commands, submit
from peer.kernel.base.config import settings
from peer.kernel.mail.send import build_announcement, send_items
from peer.knowledge.insights.overlap import measure_overlap
from soma_protocol import canonical
from soma_protocol.governance.documents import Rule
from soma_registry import peer_folder
from tests.support.agents.mcp_client import connect_mcp, run_async
from tests.support.heartbeats import read_fields
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, Network
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks.cli import add_script_engine, open_local_peer
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    dispatch_task,
    make_squad_network,
    run_ready_tasks,
    start_task,
)
from tests.support.web_client import WebClient

MIGRATION = "Migrate the billing database to Postgres"


@pytest.fixture
def network() -> Network:
    return make_squad_network("core", "scout", "librarian")


def list_states(network: Network, name: str = "scout", *, finished: bool = False) -> list[str]:
    work = list_active_work(network.peers[name], include_finished=finished)
    return [entry.state for entry in work]


def read_heartbeat(network: Network, name: str = "core") -> bytes:
    [data] = peer_folder.fetch_heartbeats(network.peers[name].share, [name], [None])
    assert isinstance(data, bytes)
    return canonical.encode(read_fields(network.peers[name], data))


def test_task_is_announced_until_it_ends_and_leaves_no_item(network: Network) -> None:
    core = network.peers["core"]
    task = submit.add_task(core, MIGRATION)
    network.run_rounds(2)
    [work] = find_overlapping_work(network.peers["scout"], "move the billing database to postgres")
    assert (work.id, work.peer, work.state) == (task.id, "core", "queued")
    assert list_states(network, "core") == []
    assert b'"feed"' not in read_heartbeat(network)

    run_ready_tasks(core)
    network.run_rounds(2)
    assert list_states(network) == []
    assert list_states(network, finished=True) == ["done"]
    network.clock.advance(2 * DAY_MS)
    network.run_rounds(2)
    assert list_states(network, finished=True) == []


def test_cancelled_task_is_withdrawn(network: Network) -> None:
    task = submit.add_task(network.peers["core"], MIGRATION)
    network.run_rounds(2)
    commands.submit_command(network.peers["core"], task, "cancel", "")
    network.run_rounds(2)
    assert list_states(network, finished=True) == []


def test_remote_task_is_listed_once_and_not_for_its_submitter(network: Network) -> None:
    dispatch_task(network, MIGRATION, on="scout")
    network.run_rounds(2)
    assert len(list_states(network, "librarian")) == 1
    assert list_states(network, "core") == []


def test_only_the_first_line_is_disclosed_without_secrets(network: Network) -> None:
    """ANN-1."""
    token = "ghp_" + "a1B2c3D4e5F6" * 3
    submit.add_task(network.peers["core"], f"Rotate {token} today\nThe customer is Zebulon.")
    network.run_rounds()
    heartbeat = read_heartbeat(network)
    assert b"Rotate" in heartbeat
    assert b"Zebulon" not in heartbeat
    assert token[:12].encode() not in heartbeat


def test_private_tasks_commands_and_subtasks_are_not_announced(network: Network) -> None:
    """ANN-1."""
    core = network.peers["core"]
    parent = start_task(core, MIGRATION)
    submit.add_task(core, "Read the zebra file", parent=parent)
    remote = submit.add_task(core, "Feed the zebra", parent=parent, options=TaskOptions(on="scout"))
    assert remote.options.private
    submit.add_task(core, "Count the zebra herd", options=TaskOptions(private=True))
    submit.add_task(core, "echo zebra")
    network.run_rounds()
    assert b"billing" in read_heartbeat(network)
    assert b"zebra" not in read_heartbeat(network)


def test_setting_also_keeps_the_worker_from_announcing(network: Network) -> None:
    """ANN-1."""
    values = STUB_ENGINE_SETTINGS | {"work.announce": "no"}
    network.peers["core"].settings = settings.build_settings(values)
    task = dispatch_task(network, MIGRATION, on="scout")
    network.run_rounds(2)
    scout = network.peers["scout"]
    assert homes.get_task(scout, task.id).options.private
    assert list_states(network, "librarian") == []


def test_charter_that_restricts_announcements_also_covers_tasks(network: Network) -> None:
    """ANN-1."""
    network.sign_charter(Rule(effect="publish", kind="announcement", verdict="approve"))
    network.run_rounds(2)
    submit.add_task(network.peers["core"], MIGRATION)
    network.run_rounds()
    assert b"billing" not in read_heartbeat(network)


def test_announcements_of_untrusted_peers_are_ignored(network: Network) -> None:
    """ANN-2."""
    network.roles["core"] = ("squad/other",)
    network.sign_roster(network.members())
    submit.add_task(network.peers["core"], MIGRATION)
    send_items(network.peers["core"], ["all"], [build_announcement("Paint the shed", ())])
    send_items(network.peers["librarian"], ["all"], [build_announcement("Oil the gate", ())])
    network.run_rounds(2)
    assert [work.peer for work in list_active_work(network.peers["scout"])] == ["librarian"]


def test_shared_label_alone_is_no_overlap(network: Network) -> None:
    submit.add_task(network.peers["core"], MIGRATION, options=TaskOptions(labels=("billing",)))
    network.run_rounds(2)
    assert find_overlapping_work(network.peers["scout"], "Translate the billing emails") == []


@pytest.fixture
def scout_and_task_id(tmp_path: Path) -> tuple[PeerCli, str]:
    """Return scout's command line, and a task that core announced after scout's last tick."""
    make_network(tmp_path)("tick", "--all")
    scout = PeerCli(tmp_path, {"PEER_NAME": "scout"})
    scout("config", "set", "work.sandbox", "off")
    add_script_engine(scout, "parrot", 'printf "%s" "$1"')
    with open_local_peer(scout, "core") as core:
        task = submit.add_task(core, MIGRATION)
        publish_announcements(core)
    return scout, task.id[:8]


@pytest.mark.integration
def test_submitter_and_agent_are_told_of_overlap(scout_and_task_id: tuple[PeerCli, str]) -> None:
    scout, task_id = scout_and_task_id
    result = scout("do", "--no-repo", "--wait", "Move the billing database to Postgres")
    assert task_id in result.stderr
    assert task_id in result.stdout  # The engine returns its prompt.
    plan = scout.base / "plan.toml"
    plan.write_text(f'[[task]]\nname = "move"\ntext = "{MIGRATION}"\n')
    assert task_id in scout("do", "--no-repo", "--wait", "--plan", str(plan)).stderr
    work = {row["name"]: row["work"] for row in scout("member", "list", "--json").json}
    assert [entry["text"] for entry in work["core"]] == [MIGRATION]


@pytest.mark.integration
def test_dashboard_adds_an_overlapping_task_only_if_allowed(
    scout_and_task_id: tuple[PeerCli, str],
) -> None:
    scout, task_id = scout_and_task_id
    dashboard = WebClient(scout, "scout").log_in()
    assert task_id in dashboard.post("/do", 400, form="1", text=MIGRATION)
    assert scout("task", "list", "--all", "--json").json == []
    dashboard.post("/do", form="1", text=MIGRATION, allow_overlap="on")
    [task] = scout("task", "list", "--all", "--json").json
    scout("task", "log", "--follow", task["id"])


@pytest.mark.integration
def test_agent_adds_an_overlapping_task_only_by_repeating_its_call(
    scout_and_task_id: tuple[PeerCli, str],
) -> None:
    scout, task_id = scout_and_task_id

    async def add_twice() -> None:
        async with connect_mcp(scout, "scout") as call:
            assert task_id in await call("add_task", text=MIGRATION, repo="none")
            assert scout("task", "list", "--all", "--json").json == []
            added_id = (await call("add_task", text=MIGRATION, repo="none"))[:8]
            scout("task", "log", "--follow", added_id)

    run_async(add_twice)


@pytest.mark.parametrize(
    ("first", "second", "overlaps"),
    [
        ("Fix the login bug", "fix login bug", True),
        ("Add retries to the upload client", "Make the upload client retry failed requests", True),
        ("Fix the flaky checkout test", "Find out why the checkout test is flaky, and fix", True),
        ("修复登录页面的错误", "修复登录页面错误", True),
        ("Write unit tests for the parser module", "Write unit tests for the lexer module", False),
        ("Fix the crash in issue 12", "Fix the crash in issue 13", False),
        ("Translate the manual into French", "Translate the manual into German", False),
        ("Document the parser", "Speed up the parser", False),
        ("Fix the tests", "Fix the build", False),
    ],
)
def test_overlap_needs_the_same_subject(first: str, second: str, overlaps: bool) -> None:
    assert bool(measure_overlap(first, second)) == overlaps
    assert bool(measure_overlap(second, first)) == overlaps
