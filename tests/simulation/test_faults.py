"""Tests that every simulated fault is injected, has its described effect and ends."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import replace

import pytest

from peer.home.storage import state_keys
from soma_protocol.errors import (
    MissingError,
    ShareDeniedError,
    ShareFullError,
    ShareUnavailableError,
)
from soma_protocol.governance.documents import Order, find_active_halts
from soma_registry import layout
from tests.simulation.simulator import faults, run
from tests.simulation.simulator.drive import Killed, walk_files
from tests.simulation.simulator.faults import files, membership
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.plan import BATCH_FAULTS, Plan, Scenario
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.scenario import parse_scenario
from tests.simulation.simulator.world import World
from tests.simulation.tools.output import describe
from tests.support import homes

pytestmark = pytest.mark.slow

# These faults need linked clusters.
BRIDGE_FAULTS = ("false-relay", "receipt-from-abroad", "withheld-mail", "doubled-mail")
PREREQUISITES = {"rejoin": "leave", "hide-orders": "halt"}
MAX_TRIES = 60

SCENARIO = """
description = "Enough of everything for any fault."
peers = 5
ticks = {ticks}
quiet = 1
every = "6h"
[traffic]
note = 120
question = 30
insight = 60
broadcast = 20
"""


def make_scenario(ticks: int) -> Scenario:
    return parse_scenario(SCENARIO.format(ticks=ticks), "faults")


@pytest.fixture
def worlds(monkeypatch: pytest.MonkeyPatch) -> list[World]:
    """Collect the worlds that the test's simulation runs create, and disable the checkers."""
    created: list[World] = []

    class RecordedWorld(World):
        def __init__(self, plan: Plan, cluster: str) -> None:
            super().__init__(plan, cluster)
            created.append(self)

    monkeypatch.setattr(run, "World", RecordedWorld)
    monkeypatch.setattr("tests.simulation.simulator.checkers.create_checkers", lambda world: [])
    return created


def make_running_world(worlds: list[World], rounds: int = 3) -> World:
    """Return a world that has run for a few rounds without faults."""
    run.run_simulation(Plan(make_scenario(rounds), 3, faults={}, quiet=0))
    worlds[-1].quiet = False
    return worlds[-1]


def inject(world: World, fault: str, pattern: str = "", instance: Instance | None = None) -> str:
    """Inject a fault repeatedly until its description matches a pattern, undoing the others."""
    instance = instance or world.instances["core"]
    for number in range(MAX_TRIES):
        text = faults.load_faults()[fault](world, instance, SeededRng("test", fault, number))
        if text is not None and re.search(pattern, text):
            return text
        instance.armed.clear()
        if text is not None:
            world.start_quiet_phase()
            world.quiet = False
    raise AssertionError(f"{fault} never produced a description that matches {pattern!r}")


def list_running(world: World) -> list[Instance]:
    return [member for member in world.list_members() if member.powered_on]


def read_drive(world: World) -> dict[str, bytes]:
    return dict(walk_files(world.drive.store, ""))


def list_changed_paths(before: dict[str, bytes], after: dict[str, bytes]) -> list[str]:
    return sorted(
        path for path in before.keys() | after.keys() if before.get(path) != after.get(path)
    )


@pytest.mark.parametrize("fault", faults.load_faults())
def test_each_fault_can_be_injected_and_is_undone_by_the_end_of_the_simulation(
    fault: str, worlds: list[World]
) -> None:
    rates = dict.fromkeys((fault, PREREQUISITES.get(fault, fault)), 200)
    scenario = replace(make_scenario(8), links=(("lab", "eu"),) if fault in BRIDGE_FAULTS else ())
    if fault in BATCH_FAULTS:
        scenario = replace(scenario, drive="git")
    if fault in ("tight-budget", "forged-task"):  # They need a user who submits plans.
        scenario = replace(scenario, traffic={**scenario.traffic, "plan": 8})
        rates[fault] = 1_000
    for seed in range(1, 5):  # Some faults need another one to have been injected first.
        result = run.run_simulation(Plan(scenario, seed, faults=rates))
        if injected := [entry for entry in result.injected_faults if entry.fault == fault]:
            break
    assert injected
    assert all(entry.text.strip() for entry in injected)
    assert_no_fault_remains(worlds[-1])


def assert_no_fault_remains(world: World) -> None:
    """Assert that every fault has ended and that operators have made their repairs."""
    assert not world._undo
    assert not world.drive.partitions
    assert not world.clones
    for view in world.drive.views.values():
        assert (view.interceptors, view.lags, view.store is world.drive.store) == ({}, [], True)
    assert all(
        member.powered_on and not member.armed and not member.power_cut_scheduled
        for member in world.list_members()
    )
    assert world.drive.store.read(layout.MARKER, 1 << 20) == world.steward.marker
    for folder in files.TOP_FOLDERS:
        world.drive.store.list_names(folder, 1)
    orders = {
        document.hash: document.body
        for document in world.steward.signing.list_documents("soma/order/1")
    }
    assert not find_active_halts(
        {digest: order for digest, order in orders.items() if isinstance(order, Order)}
    )


@pytest.mark.parametrize("fault", faults.load_faults())
def test_fault_description_is_one_short_sentence(fault: str) -> None:
    line = describe(faults.load_faults()[fault])
    assert line.endswith(".")
    assert 20 < len(line) <= 100


def test_faults_leave_at_least_three_honest_members_and_at_most_one_hostile(
    worlds: list[World],
) -> None:
    names = ("leave", "new-holder", "double-use", "false-heads", "twin", "reboot")
    for seed in range(3):
        run.run_simulation(Plan(make_scenario(10), seed, faults=dict.fromkeys(names, 150)))
        assert len(worlds[-1].list_honest_members()) >= 3
        assert sum(not member.honest for member in worlds[-1].instances.values()) <= 1


# ------------------------------------------------------------------- individual faults


@pytest.mark.parametrize(
    ("fault", "has_effect"),
    [
        ("torn", lambda old, new: len(new) < len(old) or new.count(0) > old.count(0)),
        ("damaged", lambda old, new: len(new) == len(old)),
        ("struck-out", lambda old, new: b"null" in new),
    ],
)
def test_corruption_fault_changes_exactly_one_file(
    fault: str, has_effect: Callable[[bytes, bytes], bool], worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    before = read_drive(world)
    inject(world, fault, "peers/")
    (path,) = list_changed_paths(before, read_drive(world))
    changed = read_drive(world)[path]
    assert has_effect(before[path], world.escrow.decrypt(path, changed) or changed)


@pytest.mark.parametrize(
    "fault", ["forge", "tampered", "struck-out", "double-use", "false-receipt"]
)
def test_forgeries_decrypt_for_their_readers(fault: str, worlds: list[World]) -> None:
    world = make_running_world(worlds)
    before = read_drive(world)
    inject(world, fault, "page|tells")
    after = read_drive(world)
    path = next(path for path in list_changed_paths(before, after) if not layout.is_public(path))
    route = layout.parse_direct_path(path)
    share = world.instances[route.reader if route else "scout"].get_local().share
    share.decode(path, after[path])


@pytest.mark.parametrize("fault", ["duplicated", "swap"])
def test_copy_and_swap_faults_move_content_without_creating_new_content(
    fault: str, worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    before = read_drive(world)
    inject(world, fault)
    after = read_drive(world)
    assert set(after.values()) <= set(before.values())
    if fault == "swap":
        assert Counter(after.values()) == Counter(before.values())
    assert list_changed_paths(before, after)


def test_deletion_fault_only_removes_files(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    before = read_drive(world)
    inject(world, "deleted")
    after = read_drive(world)
    assert after.items() < before.items()


@pytest.mark.parametrize("fault", ["resurrected", "replay"])
def test_replay_faults_restore_only_earlier_contents(fault: str, worlds: list[World]) -> None:
    world = make_running_world(worlds)
    before = read_drive(world)
    history = list(world.drive.history)
    inject(world, fault)
    after = read_drive(world)
    changed = list_changed_paths(before, after)
    assert changed
    assert all((path, after[path]) in history for path in changed)


def test_deleted_steward_documents_and_network_id_file_are_restored_once_faults_stop(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    before = read_drive(world)
    inject(world, "deleted", "charter")
    inject(world, "marker-gone", "missing")
    assert layout.MARKER not in read_drive(world)
    world.start_quiet_phase()
    after = read_drive(world)
    assert {path: data for path, data in after.items() if not path.startswith("peers/")} == {
        path: data for path, data in before.items() if not path.startswith("peers/")
    }


@pytest.mark.parametrize(
    ("fault", "pattern", "error"),
    [
        ("vanished", "unavailable for core$", ShareUnavailableError),
        ("vanished", "empty, now$", MissingError),
        ("full", "^no space left for core$", ShareFullError),
        ("read-only", "^everything is read-only for core$", ShareDeniedError),
        ("frozen", "^every call to the drive hangs, for", Killed),
    ],
)
def test_simulated_drive_fault_fails_writes_until_faults_are_switched_off(
    fault: str, pattern: str, error: type[BaseException], worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    view = world.instances["core"].view
    inject(world, fault, pattern)
    with pytest.raises(error):
        view.write("peers/core/canary", b"song")
    world.start_quiet_phase()
    view.write("peers/core/canary", b"song")


def test_hung_drive_call_kills_the_tick_after_a_minute(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    before = world.now_ms
    inject(world, "frozen", "a call to the drive hangs at step")
    world.tick(core)
    assert core.failure == "killed"
    assert world.now_ms - before >= 60_000


@pytest.mark.parametrize("fault", ["late-names", "late-files", "stale-reads", "missing-names"])
def test_each_drive_lag_fault_delays_its_own_mix_of_listings_new_files_and_updates(
    fault: str, worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    inject(world, fault, ", core")
    store = world.drive.store
    view = world.instances["core"].view
    new = "peers/scout/receipts/new"
    old = "peers/scout/heartbeat.json"
    old_content = store.read(old, 1 << 20)
    world.drive.write_node(store, new, b"new")
    world.drive.write_node(store, old, b"replaced")
    listed = "new" in view.peek_names("peers/scout/receipts")
    seen = (listed, view.peek_file(new) == b"new", view.peek_file(old) == old_content)
    assert (
        seen
        == {
            "late-names": (True, False, False),
            "late-files": (False, False, False),
            "stale-reads": (True, True, True),
            "missing-names": (False, True, False),
        }[fault]
    )


def test_lost_write_fault_discards_an_acknowledged_write(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    core.expected_steps = 1
    inject(world, "lost-write")
    core.begin_operation()
    for _ in range(2):
        core.view.write("peers/core/one", b"1")
    assert world.drive.list_files("peers/core").get("peers/core/one") is None
    core.end_operation()


def test_power_cut_loses_only_non_durable_commits(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    inject(world, "power-cut", "in ")
    boots = core.clock.boots
    with core.home.transaction():
        homes.set_value(core, state_keys.IntKey("kept"), 1)
    with core.home.transaction(durable=False):
        homes.set_value(core, state_keys.IntKey("lost"), 1)
    world.start_quiet_phase()
    assert (
        homes.get_value(core, state_keys.IntKey("kept")),
        homes.get_value(core, state_keys.IntKey("lost")),
    ) == (1, 0)
    assert core.clock.boots == boots + 1


def test_simulated_reboot_takes_machine_offline_then_raises_its_boot_count(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    boots = core.clock.boots
    inject(world, "reboot", "off for")
    assert core not in list_running(world)
    world.start_quiet_phase()
    assert core in list_running(world)
    assert core.clock.boots > boots


def test_simulated_clock_skew_is_later_corrected_and_clock_jump_stays_within_a_day(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    clock = world.instances["core"].clock
    inject(world, "clock-skew")
    assert clock.offset_ms != 0
    world.start_quiet_phase()
    assert clock.offset_ms == 0
    world.quiet = False
    inject(world, "clock-jump")
    world.start_quiet_phase()
    assert abs(clock.offset_ms) <= 24 * 3_600_000


def test_write_in_partition_reaches_main_drive_only_after_healing(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    inject(world, "partition")
    core = world.instances["core"]
    assert core.view.store is not world.drive.store
    core.view.write("peers/core/note", b"from the other side")
    assert "peers/core/note" not in read_drive(world)
    world.start_quiet_phase()
    assert "peers/core/note" in read_drive(world)


def test_simulator_can_make_a_peer_send_a_message_in_the_middle_of_its_tick(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    inject(world, "interleave", r"it also sends at step \d+(,|$)")
    before = len(world.list_own_item_ids(core))
    world.tick(core)
    assert len(world.list_own_item_ids(core)) > before
    assert core.running_processes == 0


def test_join_leave_rejoin_and_clone_faults_update_membership(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    scout = world.instances["scout"]
    inject(world, "join")
    assert "newcomer-1" in world.instances
    inject(world, "leave")
    assert core not in list_running(world)
    assert inject(world, "rejoin", instance=scout) == "core rejoined"
    assert core in list_running(world)
    inject(world, "twin")
    assert world.clones["core"].cloned_epochs == {homes.get_epoch(core)}
    world.start_quiet_phase()
    assert not world.clones


def crash_command(
    world: World, instance: Instance, command: str, expected: str, action: Callable[[], object]
) -> None:
    """Run a command with the crash whose description equals `expected`."""
    for number in range(5 * MAX_TRIES):
        with membership.crash_during_command(
            world, instance, SeededRng("test", command, number), command
        ) as description:
            if description == expected:
                action()
                assert instance.failure == "killed"
                assert instance.running_processes == 0
                return
    raise AssertionError(f"no crash of {command} is described as {expected!r}")


@pytest.mark.parametrize("cause", ["killed", "power cut"])
def test_crashed_home_repair_takes_effect_only_if_its_transaction_committed(
    cause: str, worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    moments = {
        "at step 1": False,
        "just before a database commit": False,
        "just after a database commit": True,
    }
    for moment, has_new_epoch in moments.items():
        epoch = homes.get_epoch(core)
        crash_command(world, core, "repair", f"{cause} {moment}", lambda: world.repair(core))
        assert (homes.get_epoch(core) != epoch) == has_new_epoch


def test_crash_during_leave_keeps_peer_active(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    heartbeat_path = layout.heartbeat_path("core")
    crash_command(
        world, core, "goodbye", "killed at step 5", lambda: membership.leave_network(world, core)
    )
    assert core.is_member
    assert b'"lifecycle":"left"' in read_drive(world)[heartbeat_path]
    world.tick(core)
    assert b'"lifecycle":"idle"' in read_drive(world)[heartbeat_path]


def test_crashed_command_is_retried_immediately_later_or_never(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    attempts: list[str] = []
    descriptions = {
        membership.maybe_retry_command(world, core, SeededRng(seed), lambda: attempts.append(""))
        for seed in range(9)
    }
    assert descriptions == {f"tried again {when}" for when in ("immediately", "later", "never")}
    at_once = len(attempts)
    while world.next_event_ms() is not None:
        world.run_next_event()
    assert 0 < at_once < len(attempts) < 9


def test_crashed_join_is_retried_and_peer_is_admitted(
    worlds: list[World], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = make_running_world(worlds)
    monkeypatch.setattr(membership, "JOIN_CRASH_PERMILLE", 1_000)
    inject(world, "join", "but crashes")
    (newcomer,) = (member for name, member in world.instances.items() if "newcomer" in name)
    assert newcomer not in world.list_members()
    world.start_quiet_phase()
    assert newcomer in world.list_members()
    world.tick(newcomer)
    assert newcomer.report is not None
    assert newcomer.report.state == "idle"


def test_halt_can_be_lifted_even_if_steward_crashed_before_archiving_it(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    inject(world, "half-signed", "the halt of core@lab crashed after place")
    unknown = set(world.ledger.signed.values()) - set(world.steward.archive.read_all())
    assert unknown & set(world.drive.list_files(layout.ORDERS).values())
    core = world.instances["core"]
    world.tick(core)
    assert core.report is not None
    assert core.report.state == "paused"
    world.start_quiet_phase()
    world.tick(core)
    assert core.report.state == "idle"


def test_half_written_halt_order_pauses_no_peer(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    for _ in range(2):  # This leaves half a file or none.
        inject(world, "half-signed", "the halt of core@lab crashed before place")
    world.start_quiet_phase()
    for _ in range(3):
        for member in list_running(world):
            world.tick(member)
    assert {member.report.state for member in list_running(world) if member.report} == {"idle"}


@pytest.mark.parametrize(
    ("description", "state"), [("lifts the halt of core@lab", "idle"), ("halts core@lab", "paused")]
)
def test_halt_or_resume_signed_during_a_tick_takes_effect_by_next_tick(
    description: str, state: str, worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    for number in range(MAX_TRIES):
        text, action = membership._choose_steward_action(world, core, SeededRng("test", number))
        if text == f"the steward {description}":
            core.arm_action(3, membership._defer_until_idle(core, action))
            break
        world.start_quiet_phase()
        world.quiet = False
    assert core.armed
    world.tick(core)
    world.tick(core)
    assert core.report is not None
    assert core.report.state == state


def test_simulated_machine_clone_inherits_only_drive_faults_that_affect_all_peers(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    inject(world, "full", "for core$")
    inject(world, "late-files", ", core$")
    inject(world, "twin")
    assert not world.clones["core"].view.interceptors
    assert not world.clones["core"].view.lags
    world.stop_clone("core")
    inject(world, "full", "for all peers$")
    inject(world, "late-files", ", all peers$")
    inject(world, "twin")
    view = world.clones["core"].view
    assert len(view.interceptors) == len(view.lags) == 1
    while world.next_event_ms() is not None:
        world.run_next_event()
    assert (view.interceptors, view.lags) == ({}, [])


def test_simulated_name_reuse_creates_new_key_and_voids_old_delivery_guarantees(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    inject(world, "new-holder")
    successor = world.instances["core"]
    assert successor is not core
    assert successor.signer.key != core.signer.key
    messages = [
        message
        for message in world.ledger.messages.values()
        if "core" in (message.author, message.to)
    ]
    assert messages
    assert not any(message.guaranteed for message in messages)
    world.start_quiet_phase()
    world.tick(successor)
    assert successor.report is not None
    assert successor.report.state == "idle"


def test_simulated_backup_restore_rolls_back_heartbeat_counter_and_counts_as_a_clone(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    inject(world, "restored")
    seq = homes.get_value(core, state_keys.HEARTBEAT_SEQ)
    world.tick(core)
    assert homes.get_value(core, state_keys.HEARTBEAT_SEQ) > seq
    while world.next_event_ms() is not None:
        world.run_next_event()
    assert homes.get_value(core, state_keys.HEARTBEAT_SEQ) == seq
    assert homes.get_epoch(core) in core.cloned_epochs


@pytest.mark.parametrize("fault", ["double-use", "false-receipt", "false-heads"])
def test_byzantine_fault_turns_one_member_hostile_and_voids_its_delivery_guarantees(
    fault: str, worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    inject(world, fault)
    assert [member.name for member in world.instances.values() if not member.honest] == ["core"]
    messages = [
        message
        for message in world.ledger.messages.values()
        if "core" in (message.author, message.to)
    ]
    assert not any(message.guaranteed for message in messages)


def test_halt_order_hidden_by_simulated_attacker_reappears_once_faults_stop(
    worlds: list[World],
) -> None:
    world = make_running_world(worlds)
    inject(world, "hide-orders", "all halt and resume orders are deleted")
    assert world.steward.halt("*")
    assert world.instances["core"].view.list_names(layout.ORDERS, 10) == []
    world.start_quiet_phase()
    assert len(world.instances["core"].view.list_names(layout.ORDERS, 10)) == 1


def test_receipt_deletion_fault_removes_receipts_now_or_on_read(worlds: list[World]) -> None:
    world = make_running_world(worlds)
    inject(world, "delete-receipts", "of core")
    world.instances["scout"].view.peek_file("peers/core/receipts/lab/scout.json")
    remaining = [path for path in read_drive(world) if path.startswith("peers/core/receipts")]
    assert not remaining or world.instances["scout"].view.interceptors


@pytest.mark.parametrize("fault", ["forge", "junk", "unreadable"])
def test_simulated_forgery_and_io_faults_change_files_or_intercept_drive_access(
    fault: str, worlds: list[World]
) -> None:
    world = make_running_world(worlds)
    before = read_drive(world)
    inject(world, fault)
    views = world.drive.views.values()
    assert (
        list_changed_paths(before, read_drive(world))
        or any(view.interceptors for view in views)
        or (fault == "junk")
    )


@pytest.mark.parametrize("fault", ["kill", "power-cut"])
def test_kill_or_power_cut_during_send_ends_the_process(fault: str, worlds: list[World]) -> None:
    world = make_running_world(worlds)
    core = world.instances["core"]
    boots = core.clock.boots
    inject(world, fault, "at step [1-4] of a send")
    assert core.failure == "killed"
    assert (core.clock.boots > boots) == (fault == "power-cut")
    assert core.running_processes == 0
