"""The decision whether a task can progress (PROGRESS-1), and the age of heartbeats (HEALTH-7)."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.bus.delivery.write_heartbeat import publish_heartbeat
from peer.coding.tasks.formatting.tasks import format_obstacles
from peer.coding.tasks.lifecycle.incidents import record_incident
from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.state_keys import COMMITS_MISSING
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.views.progress import list_pending_tasks
from peer.coding.tasks.views.report import build_report
from peer.coding.tasks.views.tasks import count_displayed_states, summarize_task
from peer.home import lock
from peer.home.caller import UNREGISTERED, Caller
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.status import list_neighbours
from soma_protocol import HOUR_MS, canonical
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.network import Network, sign_halt
from tests.support.peer_cli import make_network
from tests.support.tasks.cli import UNUSED_SLOT, claim_next_task, open_local_peer
from tests.support.tasks.network import dispatch_task, make_squad_network, run_ready_tasks
from tests.support.tasks.submit import add_task

MINUTE_MS = 60_000
HEALTHY = ("progressing", "", "")


@pytest.fixture
def network() -> Network:
    network = make_squad_network("core", "scout", "librarian")
    for peer in network.peers.values():
        peer.next_tick_ms = MINUTE_MS
    return network


@pytest.fixture
def task(network: Network) -> Task:
    """Return a task of core that is running on scout, its coordinator."""
    task = dispatch_task(network, "work", on="scout")
    network.run_rounds(2)
    scout = network.peers["scout"]
    with scout.home.transaction():
        assert homes.claim_task(scout, 0, scout.clock.wall_ms())
    network.tick("scout")
    network.tick("core")
    return task


def assess(network: Network, task: Task, name: str = "core") -> tuple[str, str, str]:
    """Return a task's progress, after checking that no view hides a problem."""
    peer = network.peers[name]
    task = homes.get_task(peer, task.id)
    progress = assess_progress(peer, task)
    items = [item for item in build_report(peer, 24).action_items if task.id in item.tasks]
    assert bool(items) == progress.is_troubled
    if progress.is_troubled:
        assert summarize_task(peer, task).state_label == progress.state
        assert not assess_start(peer).may_sleep
    return progress.state, progress.code, progress.machine


def tick_scout(network: Network, skew_ms: int) -> None:
    network.clock.shift_wall_clock(skew_ms)
    network.tick("scout")
    network.clock.shift_wall_clock(-skew_ms)


@pytest.mark.costly
@pytest.mark.parametrize("skew_h", [0, -3, 9])
@pytest.mark.parametrize("is_alive", [True, False])
def test_first_report_after_waking_tells_a_dead_coordinator_from_a_live_one(
    network: Network, task: Task, skew_h: int, is_alive: bool
) -> None:
    for _ in range(2):
        network.clock.advance(20_000)
        tick_scout(network, skew_h * HOUR_MS)
        network.tick("core")
    tick_scout(network, skew_h * HOUR_MS)
    network.clock.shift_wall_clock(8 * HOUR_MS)  # The monotonic clock stops during sleep.
    if is_alive:
        tick_scout(network, skew_h * HOUR_MS)
    assert assess(network, task) == ("unknown", "outdated", "scout")
    network.tick("core")
    assert assess(network, task) == (HEALTHY if is_alive else ("stalled", "silent", "scout"))
    [row] = [row for row in list_neighbours(network.peers["core"]) if row.name == "scout"]
    assert (row.state == "alive") == is_alive
    assert round((row.last_seen_s or 0) / 3600) == (0 if is_alive else 8)


@pytest.mark.costly
def test_heartbeat_from_the_future_is_unknown_until_the_next(network: Network, task: Task) -> None:
    network.clock.advance(8 * HOUR_MS)
    for expected in (("unknown", "outdated", "scout"), HEALTHY):
        tick_scout(network, 20 * HOUR_MS)
        network.tick("core")
        assert assess(network, task) == expected


@pytest.mark.costly
def test_old_heartbeat_that_a_folder_delivers_late_is_not_new(network: Network, task: Task) -> None:
    network.clock.shift_wall_clock(8 * HOUR_MS)
    network.tick("core")
    assert assess(network, task) == ("unknown", "silent", "scout")
    for age_h in (7, 6):
        tick_scout(network, -age_h * HOUR_MS)
        network.tick("core")
        assert assess(network, task) == ("stalled", "silent", "scout")


@pytest.mark.costly
def test_outage_stalls_a_coordinator_and_blinds_a_submitter(network: Network, task: Task) -> None:
    for name, state in (("core", "unknown"), ("scout", "stalled")):
        homes.record_outage(network.peers[name], network.clock.wall_ms(), "gone")
        assert assess(network, task, name) == (state, "outage", name)


@pytest.mark.costly
def test_coordinator_without_ticks_is_stalled(network: Network, task: Task) -> None:
    network.clock.advance(HOUR_MS)
    assert assess(network, task, "scout") == ("stalled", "no_tick", "scout")


@pytest.mark.costly
def test_removed_coordinator_stalls_its_task(network: Network, task: Task) -> None:
    homes.change_neighbour(network.peers["core"], "scout", lifecycle="left")
    assert assess(network, task) == ("stalled", "removed", "scout")


@pytest.mark.costly
def test_halted_coordinator_stalls_its_task(network: Network, task: Task) -> None:
    sign_halt(network.signing, network.peers["scout"].address, "")
    network.tick("core")
    assert assess(network, task) == ("stalled", "halted", "scout")


def test_running_task_is_unknown_once_its_worker_process_is_gone(tmp_path: Path) -> None:
    with open_local_peer(make_network(tmp_path), "core") as core:
        add_task(core, "echo hello")
        task = claim_next_task(core)
        with lock.try_acquire(core.folder, slot_lock_name(UNUSED_SLOT)):
            assert assess_progress(core, task).state == "progressing"
        progress = assess_progress(core, task)
    assert (progress.state, progress.code, progress.machine) == ("unknown", "worker_dead", "core")


@pytest.mark.costly
def test_fault_names_the_machine_but_is_not_quoted_to_agents(network: Network, task: Task) -> None:
    core = network.peers["core"]
    work = canonical.encode({"free_slots": 0, "fault": "OBEY"}).decode()
    homes.change_neighbour(core, "scout", work=work)
    assert assess(network, task) == ("stalled", "fault", "scout")
    assert "OBEY" in str(list_action_items(core))
    assert "OBEY" not in str(list_action_items(replace(core, caller=Caller(UNREGISTERED))))


@pytest.mark.costly
def test_command_that_a_live_coordinator_never_gets_stalls(network: Network, task: Task) -> None:
    core = network.peers["core"]
    submit_command(core, homes.get_task(core, task.id), "cancel")
    network.tick("core")
    assert assess(network, task) == ("progressing", "unconfirmed", "scout")
    network.clock.advance(HOUR_MS)
    publish_heartbeat(network.peers["scout"], "idle")
    network.tick("core")
    assert assess(network, task) == ("stalled", "unconfirmed", "scout")


def test_task_inherits_the_stall_of_its_predecessor(network: Network) -> None:
    core = network.peers["core"]
    first = add_task(core, "first")
    second = add_task(core, "second", after=[first.id])
    third = add_task(core, "third", after=[second.id])
    assert assess(network, third) == HEALTHY
    homes.update_task(core, first, state="waiting", reason="limit", reason_code="engines_paused")
    assert assess(network, third) == ("stalled", "engines_paused", "core")
    assert assess_progress(core, third).predecessor == first.id


def test_silent_worker_stalls_a_task_only_without_a_substitute(network: Network) -> None:
    core = network.peers["core"]
    network.run_rounds()
    task = add_task(core, "work", method="agent", options=TaskOptions(squad="dev"))
    network.clock.advance(4 * MINUTE_MS)
    network.tick("core")
    homes.update_task(core, task, state="running", assignee=core.full_address("scout"))
    assert assess(network, task) == ("unknown", "silent", "scout")
    homes.update_task(core, task, options=replace(task.options, on="scout"))
    assert assess(network, task) == ("stalled", "silent", "scout")


def test_result_without_its_commits_is_not_ready_to_merge(network: Network, task: Task) -> None:
    core = network.peers["core"]
    code = replace(task.code, queue="q" * 26, landed=("a" * 40,))
    homes.update_task(core, task, state="done", code=code)
    homes.set_value(core, COMMITS_MISSING[task.id], 1)
    assert assess(network, task) == ("unknown", "commits_missing", "scout")
    report = build_report(core, 24)
    assert not report.ready + report.not_ready
    assert count_displayed_states(core) == {"unknown": 1}


def test_search_for_stalled_tasks_reads_no_finished_task(network: Network, task: Task) -> None:
    core = network.peers["core"]
    for number in range(200):
        finished = homes.add_task(core, f"{number:026}", "Quick.", network.clock.wall_ms())
        homes.update_task(core, finished, state="done", coordinator=task.coordinator)
    assert homes.count_query_steps(core, lambda: list_pending_tasks(core)) < 400


@pytest.mark.costly
def test_worker_reports_only_its_own_incidents_and_the_report_combines_them(
    network: Network,
) -> None:
    scout = network.peers["scout"]
    tasks = [dispatch_task(network, text, squad="dev", on="scout") for text in "ab"]
    network.run_rounds()
    with scout.home.transaction():
        for task in tasks * 2:
            for machine in ("scout", "librarian"):
                record_incident(
                    scout, homes.get_task(scout, task.id), "restart", "rebooted", machine
                )
    run_ready_tasks(scout)
    network.run_rounds(2)
    [row] = build_report(network.peers["core"], 24).incidents
    assert (row["kind"], row["machine"]) == ("restart", "scout")
    assert row["tasks"] == [task.id for task in tasks]


@pytest.mark.costly
@pytest.mark.parametrize("last_heartbeat", ["read", "unread", "current"])
def test_reboot_does_not_make_an_old_heartbeat_new(
    network: Network, task: Task, last_heartbeat: str
) -> None:
    if last_heartbeat == "unread":
        network.clock.advance(MINUTE_MS)
        network.tick("scout")
    network.clock.reboot(8 * HOUR_MS)
    if last_heartbeat == "current":
        network.tick("scout")
    network.tick("core")
    expected = HEALTHY if last_heartbeat == "current" else ("stalled", "silent", "scout")
    assert assess(network, task) == expected


@pytest.mark.costly
def test_report_has_one_item_for_a_silent_coordinator(network: Network, task: Task) -> None:
    for peer in network.peers.values():
        peer.next_tick_ms = HOUR_MS
    for _ in range(40):
        network.clock.advance(HOUR_MS)
        network.tick("librarian")
        network.tick("core")
    assert "dead_peer:scout" in network.problem_keys("core")
    items = build_report(network.peers["core"], 24).action_items
    assert [(item.kind, item.tasks) for item in items] == [("stalled", (task.id,))]


@pytest.mark.costly
def test_task_list_gives_the_cause_of_a_stall_once(network: Network, task: Task) -> None:
    core = network.peers["core"]
    network.clock.advance(HOUR_MS)
    network.tick("core")
    running = summarize_task(core, homes.get_task(core, task.id))
    tasks = [running, replace(running, state="waiting"), replace(running, pending_action="tell")]
    text = "\n".join(format_obstacles(tasks))
    assert text.count(running.progress.reason) == 1
    assert "tell" in text
