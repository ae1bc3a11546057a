"""What happens to machines: death in a step, no power, wrong clocks, old or double homes."""

from __future__ import annotations

from peer.simulation.drive import DRIVE_LAGS, DriveView, peek_node
from peer.simulation.faults import MIN_HONEST_PEERS, register_fault
from peer.simulation.faults.files import draw_duration_ms, get_visible_store
from peer.simulation.instance import Instance, Killed, StepAction
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from soma_protocol import HOUR_MS
from soma_protocol.errors import RuleError
from soma_protocol.health_issues import HealthIssue
from soma_protocol.messages import Note
from soma_protocol.peer_documents import verify_heartbeat
from soma_registry import layout


def make_kill_action(world: World, view: DriveView, *, torn: bool) -> StepAction:
    """The process is gone; `torn`: where it was about to place a file, half of that is there.

    Not what `place` does, but what a drive without atomic renames leaves behind.
    """

    def die(when: str, op: str, path: str, data: bytes) -> None:
        if torn and (when, op) == ("before", "place"):
            before = peek_node(view.store, path)
            if not isinstance(before, dict):
                view.store.write(path, data[: len(data) // 2])
                world.drive.record_change(view, view.store, path, before)
        raise Killed

    return die


def make_power_cut_action(world: World, instance: Instance) -> StepAction:
    """The machine is without power; for one whose `power_may_go`."""

    def die(when: str, op: str, path: str, data: bytes) -> None:
        if instance.running_processes > 1:  # a second process of it is about, which ends first
            instance.arm_action(instance.steps + 1, die)
            return
        world.lose_power(instance)
        raise Killed

    return die


MAX_SEND_STEPS = 16  # a send passes about as many


def run_during_send(
    world: World, instance: Instance, rng: SeededRng, action: StepAction
) -> str | None:
    """Let it send a note now, and something happen at a step of that."""
    readers = [one.name for one in world.list_members() if one.name != instance.name]
    if not readers or instance.name in world.clones:
        return None
    to = rng.choice(["all", *readers])
    at = 1 + rng.randrange(MAX_SEND_STEPS)
    with instance.suspend_armed_actions():
        instance.arm_action(at, action)
        world.send_message(instance, [to], Note(text=f"cut short {instance.name} {world.round}"))
    return f"at step {at} of a send to {to}"


@register_fault
def inject_process_kill(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The process dies in the middle of a step of its tick, or of a send."""
    at = 1 + rng.randrange(instance.expected_steps)
    die = make_kill_action(world, instance.view, torn=rng.roll_permille(300))
    if rng.roll_permille(250):
        words = run_during_send(world, instance, rng, die)
        return words and f"killed {words}"
    instance.arm_action(at, die)
    return f"killed at step {at}"


@register_fault
def inject_power_cut(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The machine loses power, in the middle of a step or later: only what was durable is left."""
    if instance.power_cut_scheduled or instance.name in world.clones:
        return None
    if rng.roll_permille(350):
        return _schedule_power_cut(world, instance, rng)
    at = 1 + rng.randrange(instance.expected_steps)
    instance.power_cut_armed = True
    if rng.roll_permille(250):
        words = run_during_send(world, instance, rng, make_power_cut_action(world, instance))
        return words and f"the power goes {words}"
    instance.arm_action(at, make_power_cut_action(world, instance))
    return f"the power goes at step {at}"


def _schedule_power_cut(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Rounds later all is lost that was not durable and that nothing durable came after.

    A kernel writes back within a minute what nobody syncs, and a machine that sleeps, or a virtual
    one, does not: nobody promises anything but what SQLite does.
    """
    instance.power_cut_scheduled = True
    instance.durable_state = instance.create_backup(world.round)
    ms = 1 + rng.randrange(rng.choice((2, 2, 6)) * world.every_ms)
    at = 1 + rng.randrange(instance.expected_steps)
    falls = [at] if rng.roll_permille(400) else []

    def goes() -> object:
        if not instance.power_cut_scheduled:
            return True
        if falls and not world.quiet:  # in what it does next, or else after that
            instance.arm_action(falls.pop(), make_power_cut_action(world, instance))
            return False
        world.lose_power(instance)
        return True

    world.schedule_recovery(ms, goes)
    return f"the power goes in {ms // 60_000} minutes{f', at step {at} of a tick' if falls else ''}"


MAX_OFFLINE_SLOTS = 5


@register_fault
def inject_reboot(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The machine is off for a while, or only for a moment, and boots anew."""
    slots = rng.randrange(MAX_OFFLINE_SLOTS)
    if rng.roll_permille(150):  # its owner is away, too
        slots += 4 + rng.randrange(16)
    instance.kill_processes()
    if slots == 0:
        instance.clock.reboot()
        return "rebooted"
    instance.powered_on = False

    def boot() -> None:
        if world.instances.get(instance.name) is instance:  # nobody else has taken over the name
            instance.powered_on = True
            instance.clock.reboot()

    world.schedule_recovery(slots * world.every_ms, boot)
    return f"off for {slots} slots"


@register_fault
def inject_lost_machine(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The machine is gone for good, with its home, and nobody takes its place."""
    if (
        instance.name in world.clones
        or sum(one.powered_on for one in world.list_honest_members()) <= MIN_HONEST_PEERS
    ):
        return None
    for one in (instance, *instance.remote_identities.values()):
        one.kill_processes()
        one.powered_on = one.is_member = False
    return "gone for good"


MAX_CLOCK_ERROR_MS = 24 * HOUR_MS


def draw_clock_error_ms(rng: SeededRng, current_ms: int) -> int:
    """A new error of a clock whose error is `now`: small, or anything up to a day."""
    most = rng.choice((120_000, HOUR_MS, 6 * HOUR_MS, MAX_CLOCK_ERROR_MS))
    drawn = rng.randrange(2 * most + 1) - most
    return max(-MAX_CLOCK_ERROR_MS, min(current_ms + drawn, MAX_CLOCK_ERROR_MS))


def format_offset(offset_ms: int) -> str:
    """An error of a clock for a person."""
    return f"{'-' if offset_ms < 0 else '+'}{abs(offset_ms) // 60_000} min"


@register_fault
def inject_clock_jump(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The wall clock jumps by up to a day and stays there."""
    error = draw_clock_error_ms(rng, instance.clock.offset_ms) - instance.clock.offset_ms
    if error == 0:
        return None

    def jump() -> None:
        instance.clock.offset_ms += error

    if rng.roll_permille(600):
        jump()
        return f"the wall clock jumps by {format_offset(error)}"
    at = 1 + rng.randrange(instance.expected_steps)
    instance.arm_action(at, lambda when, op, path, data: jump())
    return f"the wall clock jumps by {format_offset(error)} at step {at}"


@register_fault
def inject_clock_skew(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The wall clock is wrong by up to a day for a while, and then right again."""
    error = draw_clock_error_ms(rng, instance.clock.offset_ms) - instance.clock.offset_ms
    if error == 0:
        return None
    instance.clock.offset_ms += error

    def right_again() -> None:
        instance.clock.offset_ms -= error

    world.schedule_recovery(draw_duration_ms(world, rng, 8), right_again)
    return f"the wall clock is off by {format_offset(error)}"


@register_fault
def inject_clone(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A copy of a home runs beside the first for some slots, on a machine of its own.

    Both believe that they are the only one, until one sees what the other signed.
    """
    if instance.name in world.clones or not instance.honest:
        return None
    twin = world.start_clone(instance)
    # Of what strikes drives it has what strikes all of them: its machine is another one.
    twin.view.lags += DRIVE_LAGS[world.plan.scenario.drive]
    slots = 1 + rng.randrange(6)
    world.schedule_recovery(slots * world.every_ms, lambda: world.stop_clone(instance.name))
    return f"a second {instance.name} runs for {slots} slots"


def _is_rollback_detectable(world: World, instance: Instance) -> bool:
    """Whether the shared folder shows that the restored home had a later life.

    Where all proof of it is gone, too, no software can know; then the person who restored it does
    what the manual says, and repairs it.
    """
    data = peek_node(get_visible_store(world, instance), layout.heartbeat_path(instance.name))
    try:
        beat = verify_heartbeat(
            data if isinstance(data, bytes) else b"",
            world.steward.network,
            instance.identity.address,
        )
    except RuleError:
        return False
    epoch = instance.home.state.epoch
    seq = instance.home.state.get_int("beat_seq")
    later = beat.epoch == epoch and beat.seq > seq
    return beat.key == instance.signer.key and (later or epoch in beat.earlier_epochs)


@register_fault
def inject_backup_restore(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A home is put back from a backup that was made some slots before.

    Back up now, restore later. What only the later home held is lost, and taken back.
    """
    if instance.name in world.clones or not instance.honest:
        return None
    backup = instance.create_backup(world.round)
    slots = 1 + rng.randrange(3) // 2 * rng.randrange(24) + rng.randrange(4)

    def restore() -> None:
        still = (
            world.instances.get(instance.name) is instance
            and instance.is_member
            and instance.honest
        )
        if still and instance.name not in world.clones and instance.running_processes == 0:
            world.restore_backup(instance, backup)
            if not _is_rollback_detectable(world, instance):
                world.repair(instance)

    world.schedule(slots * world.every_ms, restore)
    return f"backed up now, restored in {slots} slots"


MAX_UNHEALTHY_SLOTS = 24
CHECK_NAME = "model"


@register_fault
def inject_health_issue(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A peer has a trouble of its own: it lasts or flickers, may become worse, and goes away.

    One at a time; the check that finds it stays when it finds nothing any more.
    """
    if CHECK_NAME in instance.checks and list(instance.checks[CHECK_NAME]()):
        return None
    slots = 1 + rng.randrange(MAX_UNHEALTHY_SLOTS)
    begin = world.now_ms
    end = world.now_ms + slots * world.every_ms
    worse = begin + rng.randrange(2 * slots) * world.every_ms
    flickers = rng.roll_permille(300)
    over: list[bool] = []

    def look() -> list[HealthIssue]:
        gone = over or world.now_ms >= end
        if gone or (flickers and (world.now_ms - begin) // world.every_ms % 2):
            return []
        if world.now_ms >= worse:
            return [HealthIssue("slow", "critical", "nobody answers")]
        return [HealthIssue("slow", "warn", "answers take long")]

    instance.checks[CHECK_NAME] = look
    world.schedule_recovery(slots * world.every_ms, lambda: over.append(True))
    return f"unwell for {slots} slots{', now and then' if flickers else ''}"
