"""What happens to machines: death in a step, no power, wrong clocks, old or double homes."""

from __future__ import annotations

from peer.simulation.chance import Chance
from peer.simulation.drive import DRIVES, View, peek
from peer.simulation.faults import fault, honest_min
from peer.simulation.faults.files import spans, store_of
from peer.simulation.instance import Action, Instance, Killed
from peer.simulation.world import World
from protocol import HOUR_MS
from protocol.errors import RuleError
from protocol.messages import Note
from protocol.self_signed import open_heartbeat
from protocol.trouble import Trouble
from registry import layout


def killed(world: World, view: View, *, torn: bool) -> Action:
    """The process is gone; `torn`: where it was about to place a file, half of that is there.

    Not what `place` does, but what a drive without atomic renames leaves behind.
    """

    def die(when: str, op: str, path: str, data: bytes) -> None:
        if torn and (when, op) == ("before", "place"):
            before = peek(view.store, path)
            if not isinstance(before, dict):
                view.store.place(path, data[: len(data) // 2])
                world.drive.changed(view, view.store, path, before)
        raise Killed

    return die


def dark(world: World, who: Instance) -> Action:
    """The machine is without power; for one whose `power_may_go`."""

    def die(when: str, op: str, path: str, data: bytes) -> None:
        if who.depth > 1:  # a second process of it is about, which ends first
            who.arm(who.steps + 1, die)
            return
        world.lose_power(who)
        raise Killed

    return die


send_steps_max = 16  # a send passes about as many


def in_a_send(world: World, who: Instance, chance: Chance, action: Action) -> str | None:
    """Let it send a note now, and something happen at a step of that."""
    readers = [one.name for one in world.active() if one.name != who.name]
    if not readers or who.name in world.twins:
        return None
    to = chance.pick(["all", *readers])
    at = 1 + chance.below(send_steps_max)
    with who.unharmed():
        who.arm(at, action)
        world.write(who, [to], Note(text=f"cut short {who.name} {world.round}"))
    return f"at step {at} of a send to {to}"


@fault
def kill(world: World, who: Instance, chance: Chance) -> str | None:
    """The process dies in the middle of a step of its tick, or of a send."""
    at = 1 + chance.below(who.steps_before)
    die = killed(world, who.view, torn=chance.hits(300))
    if chance.hits(250):
        words = in_a_send(world, who, chance, die)
        return words and f"killed {words}"
    who.arm(at, die)
    return f"killed at step {at}"


@fault
def power_cut(world: World, who: Instance, chance: Chance) -> str | None:
    """The machine loses power, in the middle of a step or later: only what was durable is left."""
    if who.power_will_go or who.name in world.twins:
        return None
    if chance.hits(350):
        return _power_goes_later(world, who, chance)
    at = 1 + chance.below(who.steps_before)
    who.power_may_go = True
    if chance.hits(250):
        words = in_a_send(world, who, chance, dark(world, who))
        return words and f"the power goes {words}"
    who.arm(at, dark(world, who))
    return f"the power goes at step {at}"


def _power_goes_later(world: World, who: Instance, chance: Chance) -> str | None:
    """Rounds later all is lost that was not durable and that nothing durable came after.

    A kernel writes back within a minute what nobody syncs, and a machine that sleeps, or a virtual
    one, does not: nobody promises anything but what SQLite does.
    """
    who.power_will_go = True
    who.durable = who.backup(world.round)
    ms = 1 + chance.below(chance.pick((2, 2, 6)) * world.every_ms)
    at = 1 + chance.below(who.steps_before)
    falls = [at] if chance.hits(400) else []

    def goes() -> object:
        if not who.power_will_go:
            return True
        if falls and not world.quiet:  # in what it does next, or else after that
            who.arm(falls.pop(), dark(world, who))
            return False
        world.lose_power(who)
        return True

    world.until(ms, goes)
    return f"the power goes in {ms // 60_000} minutes{f', at step {at} of a tick' if falls else ''}"


off_slots_max = 5


@fault
def reboot(world: World, who: Instance, chance: Chance) -> str | None:
    """The machine is off for a while, or only for a moment, and boots anew."""
    slots = chance.below(off_slots_max)
    if chance.hits(150):  # its owner is away, too
        slots += 4 + chance.below(16)
    who.die()
    if slots == 0:
        who.clock.reboot()
        return "rebooted"
    who.on = False

    def boot() -> None:
        if world.instances.get(who.name) is who:  # nobody else has taken over the name
            who.on = True
            who.clock.reboot()

    world.until(slots * world.every_ms, boot)
    return f"off for {slots} slots"


@fault
def lost_machine(world: World, who: Instance, chance: Chance) -> str | None:
    """The machine is gone for good, with its home, and nobody takes its place."""
    if who.name in world.twins or sum(one.on for one in world.honest()) <= honest_min:
        return None
    for one in (who, *who.others.values()):
        one.die()
        one.on = one.member = False
    return "gone for good"


off_ms_max = 24 * HOUR_MS


def another_error(chance: Chance, now: int) -> int:
    """A new error of a clock whose error is `now`: small, or anything up to a day."""
    most = chance.pick((120_000, HOUR_MS, 6 * HOUR_MS, off_ms_max))
    drawn = chance.below(2 * most + 1) - most
    return max(-off_ms_max, min(now + drawn, off_ms_max))


def in_minutes(ms: int) -> str:
    """An error of a clock for a person."""
    return f"{'-' if ms < 0 else '+'}{abs(ms) // 60_000} min"


@fault
def clock_jump(world: World, who: Instance, chance: Chance) -> str | None:
    """The wall clock jumps by up to a day and stays there."""
    error = another_error(chance, who.clock.offset_ms) - who.clock.offset_ms
    if error == 0:
        return None

    def jump() -> None:
        who.clock.offset_ms += error

    if chance.hits(600):
        jump()
        return f"the wall clock jumps by {in_minutes(error)}"
    at = 1 + chance.below(who.steps_before)
    who.arm(at, lambda when, op, path, data: jump())
    return f"the wall clock jumps by {in_minutes(error)} at step {at}"


@fault
def clock_skew(world: World, who: Instance, chance: Chance) -> str | None:
    """The wall clock is wrong by up to a day for a while, and then right again."""
    error = another_error(chance, who.clock.offset_ms) - who.clock.offset_ms
    if error == 0:
        return None
    who.clock.offset_ms += error

    def right_again() -> None:
        who.clock.offset_ms -= error

    world.until(spans(world, chance, 8), right_again)
    return f"the wall clock is off by {in_minutes(error)}"


@fault
def twin(world: World, who: Instance, chance: Chance) -> str | None:
    """A copy of a home runs beside the first for some slots, on a machine of its own.

    Both believe that they are the only one, until one sees what the other signed.
    """
    if who.name in world.twins or not who.honest:
        return None
    twin = world.twin(who)
    # Of what strikes drives it has what strikes all of them: its machine is another one.
    twin.view.lags += DRIVES[world.plan.scenario.drive]
    slots = 1 + chance.below(6)
    world.until(slots * world.every_ms, lambda: world.stop_twin(who.name))
    return f"a second {who.name} runs for {slots} slots"


def _share_tells(world: World, who: Instance) -> bool:
    """Whether the shared folder shows that the restored home had a later life.

    Where all proof of it is gone, too, no software can know; then the person who restored it does
    what the manual says, and repairs it.
    """
    data = peek(store_of(world, who), layout.heartbeat(who.name))
    try:
        beat = open_heartbeat(
            data if isinstance(data, bytes) else b"", world.steward.network, who.identity.address
        )
    except RuleError:
        return False
    epoch, seq = who.home.state.epoch, who.home.state.number("beat_seq")
    later = beat.epoch == epoch and beat.seq > seq
    return beat.key == who.signer.key and (later or epoch in beat.earlier_epochs)


@fault
def restored(world: World, who: Instance, chance: Chance) -> str | None:
    """A home is put back from a backup that was made some slots before.

    Back up now, restore later. What only the later home held is lost, and taken back.
    """
    if who.name in world.twins or not who.honest:
        return None
    backup = who.backup(world.round)
    slots = 1 + chance.below(3) // 2 * chance.below(24) + chance.below(4)

    def restore() -> None:
        still = world.instances.get(who.name) is who and who.member and who.honest
        if still and who.name not in world.twins and who.depth == 0:
            world.go_back(who, backup)
            if not _share_tells(world, who):
                world.repair(who)

    world.later(slots * world.every_ms, restore)
    return f"backed up now, restored in {slots} slots"


unwell_slots_max = 24
CHECK = "model"


@fault
def unwell(world: World, who: Instance, chance: Chance) -> str | None:
    """A peer has a trouble of its own: it lasts or flickers, may become worse, and goes away.

    One at a time; the check that finds it stays when it finds nothing any more.
    """
    if CHECK in who.checks and list(who.checks[CHECK]()):
        return None
    slots = 1 + chance.below(unwell_slots_max)
    begin, end = world.now_ms, world.now_ms + slots * world.every_ms
    worse = begin + chance.below(2 * slots) * world.every_ms
    flickers = chance.hits(300)
    over: list[bool] = []

    def look() -> list[Trouble]:
        gone = over or world.now_ms >= end
        if gone or (flickers and (world.now_ms - begin) // world.every_ms % 2):
            return []
        if world.now_ms >= worse:
            return [Trouble("slow", "critical", "nobody answers")]
        return [Trouble("slow", "warn", "answers take long")]

    who.checks[CHECK] = look
    world.until(slots * world.every_ms, lambda: over.append(True))
    return f"unwell for {slots} slots{', now and then' if flickers else ''}"
