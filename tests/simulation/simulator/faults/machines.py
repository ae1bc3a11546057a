"""Machine faults: process kills, power cuts, wrong clocks, restored and cloned homes."""

from __future__ import annotations

from collections import Counter

from peer.home.storage import Home, state_keys
from soma_protocol import HOUR_MS
from soma_protocol.errors import RuleError
from soma_protocol.health_issues import HealthIssue
from soma_protocol.messages import Note
from soma_protocol.peer_documents import verify_heartbeat
from soma_registry import layout
from tests.simulation.simulator.drive import DRIVE_LAGS, DriveView, Killed, peek_node
from tests.simulation.simulator.faults import MIN_HONEST_PEERS, register_fault
from tests.simulation.simulator.faults.files import draw_duration_ms, get_visible_store
from tests.simulation.simulator.instance import Backup, Instance, StepAction
from tests.simulation.simulator.machine import ObservedDatabase
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World


def make_kill_action(world: World, view: DriveView, *, torn: bool) -> StepAction:
    """Return a callback that kills a simulated process partway through an operation.

    Args:
        world: The simulated network.
        view: The drive view of the process.
        torn: Whether a kill just before a write leaves half of the file, as on a drive without
            atomic renames.
    """

    def kill(phase: str, op: str, path: str, data: bytes) -> None:
        if torn and (phase, op) == ("before", "place"):
            before = peek_node(view.store, path)
            if not isinstance(before, dict):
                view.store.write(path, data[: len(data) // 2])
                world.drive.record_change(view, view.store, path, before)
        raise Killed

    return kill


def make_power_cut_action(world: World, instance: Instance) -> StepAction:
    """Return a callback that cuts a simulated machine's power partway through an operation.

    Set `power_cut_armed` before using the callback.
    """

    def cut_power(phase: str, op: str, path: str, data: bytes) -> None:
        if instance.running_processes > 1:  # Let the nested process finish first.
            instance.arm_action(instance.steps + 1, cut_power)
            return
        world.lose_power(instance)
        raise Killed

    return cut_power


MAX_SEND_STEPS = 16  # The approximate number of steps in a send.


def run_during_send(
    world: World, instance: Instance, rng: SeededRng, action: StepAction
) -> str | None:
    """Make a peer send a note now, and run an action at a random step of that send.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.
        action: The action to run, such as a kill.

    Returns:
        A description of the timing, or None if the peer cannot send.
    """
    recipients = [member.name for member in world.list_members() if member.name != instance.name]
    if not recipients or instance.name in world.clones:
        return None
    to = rng.choice(["all", *recipients])
    step = 1 + rng.randrange(MAX_SEND_STEPS)
    with instance.suspend_armed_actions():
        instance.arm_action(step, action)
        world.send_message(instance, [to], Note(text=f"cut short {instance.name} {world.round}"))
    return f"at step {step} of a send to {to}"


@register_fault("kill")
def inject_process_kill(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Kill the process at a random step of its next tick or of a send.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    step = 1 + rng.randrange(instance.expected_steps)
    kill = make_kill_action(world, instance.view, torn=rng.roll_permille(300))
    if rng.roll_permille(250):
        timing = run_during_send(world, instance, rng, kill)
        return timing and f"killed {timing}"
    instance.arm_action(step, kill)
    return f"killed at step {step}"


@register_fault("power-cut")
def inject_power_cut(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Cut a machine's power, during an operation or later, so that only durable data remains.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if instance.power_cut_scheduled or instance.name in world.clones:
        return None
    if rng.roll_permille(350):
        return _schedule_power_cut(world, instance, rng)
    step = 1 + rng.randrange(instance.expected_steps)
    instance.power_cut_armed = True
    if rng.roll_permille(250):
        timing = run_during_send(world, instance, rng, make_power_cut_action(world, instance))
        return timing and f"power cut {timing}"
    instance.arm_action(step, make_power_cut_action(world, instance))
    return f"power cut at step {step}"


def _schedule_power_cut(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Schedule a power cut that loses every commit after the last durable one.

    A kernel normally writes back unsynced data within a minute, but a suspended or virtual machine
    may not. Only SQLite's guarantees are assumed.
    """
    instance.power_cut_scheduled = True
    instance.durable_state = instance.create_backup()
    delay_ms = 1 + rng.randrange(rng.choice((2, 2, 6)) * world.every_ms)
    step = 1 + rng.randrange(instance.expected_steps)
    pending_steps = [step] if rng.roll_permille(400) else []

    def cut_power() -> object:
        if not instance.power_cut_scheduled:
            return True
        # Cut during the next operation, or on the retry if the step is never reached.
        if pending_steps and not world.quiet:
            instance.arm_action(pending_steps.pop(), make_power_cut_action(world, instance))
            return False
        world.lose_power(instance)
        return True

    world.schedule_recovery(delay_ms, cut_power)
    return (
        f"power cut in {delay_ms // 60_000} "
        f"minutes{f', at step {step} of a tick' if pending_steps else ''}"
    )


MAX_OFFLINE_SLOTS = 5


@register_fault("reboot")
def inject_reboot(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Reboot a machine, either immediately or after it has been off for some rounds.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    slots = rng.randrange(MAX_OFFLINE_SLOTS)
    if rng.roll_permille(150):  # Occasionally the machine stays off much longer.
        slots += 4 + rng.randrange(16)
    instance.kill_processes()
    if slots == 0:
        instance.clock.reboot()
        return "rebooted"
    instance.powered_on = False

    def boot() -> None:
        if world.instances.get(instance.name) is instance:  # Skip this if the name was reused.
            instance.powered_on = True
            instance.clock.reboot()

    world.schedule_recovery(slots * world.every_ms, boot)
    return f"off for {slots} slots"


MIN_SLEEP_SLOTS = 3
MAX_SLEEP_SLOTS = 16


@register_fault("sleep")
def inject_sleep(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Suspend a machine for many rounds, after which its processes and agents continue.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    slots = MIN_SLEEP_SLOTS + rng.randrange(MAX_SLEEP_SLOTS - MIN_SLEEP_SLOTS + 1)
    instance.powered_on = False

    def wake() -> None:
        if world.instances.get(instance.name) is instance:  # Skip this if the name was reused.
            instance.powered_on = True

    world.schedule_recovery(slots * world.every_ms, wake)
    return f"asleep for {slots} slots"


@register_fault("lost-home")
def inject_lost_home(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Delete a peer's database but not its key; the operator then repairs the peer.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if instance.name in (*world.clones, world.user_name) or not instance.honest:
        return None
    database = ObservedDatabase()
    home = Home(database)
    with home.transaction():
        home.state.begin_epoch(rng.random_bytes)
    world.restore_backup(instance, Backup(database.serialize_image(), Counter()))
    world.repair(instance)
    return "the database is lost"


@register_fault("lost-machine")
def inject_lost_machine(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Destroy a machine and its home permanently, without a replacement.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if instance.name in world.clones or len(world.list_live_members()) <= MIN_HONEST_PEERS:
        return None
    for member in (instance, *instance.remote_identities.values()):
        member.kill_processes()
        member.powered_on = member.is_member = False
    return "permanently lost"


MAX_CLOCK_ERROR_MS = 24 * HOUR_MS


def draw_clock_error_ms(rng: SeededRng, current_ms: int) -> int:
    """Draw a new clock offset, within one day of true time, starting from `current_ms`."""
    max_change_ms = rng.choice((120_000, HOUR_MS, 6 * HOUR_MS, MAX_CLOCK_ERROR_MS))
    change_ms = rng.randrange(2 * max_change_ms + 1) - max_change_ms
    return max(-MAX_CLOCK_ERROR_MS, min(current_ms + change_ms, MAX_CLOCK_ERROR_MS))


def format_offset(offset_ms: int) -> str:
    """Format a clock offset as signed minutes, such as "+90 min"."""
    return f"{'-' if offset_ms < 0 else '+'}{abs(offset_ms) // 60_000} min"


@register_fault("clock-jump")
def inject_clock_jump(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the wall clock jump permanently by up to a day.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    change_ms = draw_clock_error_ms(rng, instance.clock.offset_ms) - instance.clock.offset_ms
    if change_ms == 0:
        return None

    def jump() -> None:
        instance.clock.offset_ms += change_ms

    if rng.roll_permille(600):
        jump()
        return f"the wall clock jumps by {format_offset(change_ms)}"
    step = 1 + rng.randrange(instance.expected_steps)
    instance.arm_action(step, lambda phase, op, path, data: jump())
    return f"the wall clock jumps by {format_offset(change_ms)} at step {step}"


@register_fault("clock-skew")
def inject_clock_skew(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Set the wall clock wrong by up to a day for a while, then correct it.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    change_ms = draw_clock_error_ms(rng, instance.clock.offset_ms) - instance.clock.offset_ms
    if change_ms == 0:
        return None
    instance.clock.offset_ms += change_ms

    def correct_clock() -> None:
        instance.clock.offset_ms -= change_ms

    world.schedule_recovery(draw_duration_ms(world, rng, 8), correct_clock)
    return f"the wall clock is off by {format_offset(change_ms)}"


@register_fault("twin")
def inject_clone(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Run a copy of a peer's home on a second machine for several rounds.

    Each copy assumes that it is the only one until it sees something that the other signed.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if instance.name in world.clones or not instance.honest:
        return None
    clone = world.start_clone(instance)
    # The clone is on another machine, so it inherits only the faults common to all views.
    clone.view.lags += DRIVE_LAGS[world.plan.scenario.drive]
    slots = 1 + rng.randrange(6)
    world.schedule_recovery(slots * world.every_ms, lambda: world.stop_clone(instance.name))
    return f"a clone of {instance.name} runs alongside it for {slots} rounds"


def _is_rollback_detectable(world: World, instance: Instance) -> bool:
    """Return whether the shared folder shows activity later than the restored backup.

    If that evidence is gone, the software cannot detect the rollback. The simulated operator then
    follows the manual and runs a repair.
    """
    data = peek_node(get_visible_store(world, instance), layout.heartbeat_path(instance.name))
    try:
        heartbeat = verify_heartbeat(
            data if isinstance(data, bytes) else b"",
            world.steward.network,
            instance.identity.address,
        )
    except RuleError:
        return False
    epoch = instance.home.state.epoch
    seq = instance.home.state.get(state_keys.HEARTBEAT_SEQ)
    is_newer = heartbeat.epoch == epoch and heartbeat.seq > seq
    return heartbeat.key == instance.signer.key and (is_newer or epoch in heartbeat.earlier_epochs)


@register_fault("restored")
def inject_backup_restore(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Back up a home now and restore that backup several rounds later.

    Messages created in between are lost, so the simulator no longer requires their delivery.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if instance.name in world.clones or not instance.honest:
        return None
    backup = instance.create_backup()
    slots = 1 + rng.randrange(3) // 2 * rng.randrange(24) + rng.randrange(4)

    def restore() -> None:
        is_present = (
            world.instances.get(instance.name) is instance
            and instance.is_member
            and instance.honest
        )
        if is_present and instance.name not in world.clones and instance.running_processes == 0:
            world.restore_backup(instance, backup)
            if not _is_rollback_detectable(world, instance):
                world.repair(instance)

    world.schedule(slots * world.every_ms, restore)
    return f"the home is backed up now and will be restored in {slots} rounds"


MAX_UNHEALTHY_SLOTS = 24
CHECK_NAME = "model"


@register_fault("unwell")
def inject_health_issue(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Give a peer a temporary health issue that may flap or get worse.

    A peer has one such issue at a time. Its check stays installed after the issue is resolved.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if CHECK_NAME in instance.checks and list(instance.checks[CHECK_NAME]()):
        return None
    slots = 1 + rng.randrange(MAX_UNHEALTHY_SLOTS)
    start_ms = world.now_ms
    end_ms = world.now_ms + slots * world.every_ms
    critical_ms = start_ms + rng.randrange(2 * slots) * world.every_ms
    flickers = rng.roll_permille(300)
    resolved: list[bool] = []

    def run_check() -> list[HealthIssue]:
        is_resolved = resolved or world.now_ms >= end_ms
        if is_resolved or (flickers and (world.now_ms - start_ms) // world.every_ms % 2):
            return []
        if world.now_ms >= critical_ms:
            return [HealthIssue("slow", "critical", "nobody answers")]
        return [HealthIssue("slow", "warn", "answers take long")]

    instance.checks[CHECK_NAME] = run_check
    world.schedule_recovery(slots * world.every_ms, lambda: resolved.append(True))
    return f"the peer is unhealthy for {slots} rounds{', intermittently' if flickers else ''}"
