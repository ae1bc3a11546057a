"""Announcements of tasks in heartbeats, and the detection of overlapping work."""

from __future__ import annotations

import pytest

from peer.coding.tasks.dispatch import announcements
from peer.coding.tasks.dispatch.team_work import find_overlapping_work, list_active_work
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission import commands
from peer.home.config import settings
from peer.knowledge.insights.team_work import measure_overlap
from soma_protocol import canonical
from soma_protocol.governance.documents import Rule
from soma_registry import peer_folder
from tests.support.heartbeats import read_fields
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks import submit
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    dispatch_task,
    make_squad_network,
    run_ready_tasks,
    start_task,
)

MIGRATION = "Migrate the billing database to Postgres"


@pytest.fixture
def network() -> Network:
    return make_squad_network("core", "scout", "librarian")


def list_states(network: Network, name: str = "scout") -> list[str]:
    work = list_active_work(network.peers[name])
    return [entry.state for entry in work]


def read_heartbeat(network: Network, name: str = "core") -> bytes:
    [data] = peer_folder.fetch_heartbeats(network.peers[name].share, [name], [None])
    assert isinstance(data, bytes)
    return canonical.encode(read_fields(network.peers[name], data))


@pytest.mark.costly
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


def test_no_title_is_announced_while_a_guest_could_read_it() -> None:
    """ANN-1."""
    network = make_squad_network("core", "librarian")
    submit.add_task(network.peers["core"], MIGRATION)
    network.run_rounds(2)
    assert b"billing" not in read_heartbeat(network)


def test_cancelled_task_is_withdrawn(network: Network) -> None:
    task = submit.add_task(network.peers["core"], MIGRATION)
    network.run_rounds(2)
    commands.submit_command(network.peers["core"], task, "cancel", "")
    network.run_rounds(2)
    assert list_states(network) == []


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


def test_announcements_of_untrusted_peers_are_ignored(network: Network, monkeypatch) -> None:
    monkeypatch.setattr(announcements, "_may_announce", lambda peer: True)  # A modified program.
    """ANN-1."""
    network.roles["core"] = ("squad/other",)
    network.sign_roster(network.members())
    submit.add_task(network.peers["core"], MIGRATION)
    submit.add_task(network.peers["librarian"], "Oil the gate")
    network.run_rounds(2)
    assert [work.peer for work in list_active_work(network.peers["scout"])] == ["librarian"]


def test_shared_label_alone_is_no_overlap(network: Network) -> None:
    submit.add_task(network.peers["core"], MIGRATION, options=TaskOptions(labels=("billing",)))
    network.run_rounds(2)
    assert find_overlapping_work(network.peers["scout"], "Translate the billing emails") == []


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
