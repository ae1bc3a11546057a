"""What people do, or leave half done: join, leave, come back, take over a name, act in between."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.membership import join as join_module
from peer.simulation.drive import DRIVE_LAGS
from peer.simulation.faults import MIN_HONEST_PEERS, register_fault
from peer.simulation.faults.files import draw_duration_ms
from peer.simulation.faults.machines import make_kill_action, make_power_cut_action, run_during_send
from peer.simulation.instance import Instance, StepAction
from peer.simulation.rng import SeededRng
from peer.simulation.scenario import NEWCOMERS
from peer.simulation.world import World
from soma_protocol import canonical, wire
from soma_protocol.effect import Effect, Publish, Send
from soma_protocol.governance.documents import ORDER, Order, find_active_halts, scope_contains
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import Answer, Note, Question


def lift_halts(world: World, scope: str) -> bool:
    """The steward lifts every halt within a scope; False where the drive refused."""
    if world.steward.resume(scope):
        return True
    orders: dict[str, Order] = {}
    for data in world.ledger.signed.values():  # also what no folder remembers
        value = canonical.decode(data)
        if value["signed"]["type"] == ORDER:
            orders[value["head"]["signed"]["hash"]] = wire.trusted(Order, value["signed"])
    return not any(scope_contains(scope, halt.scope) for halt in find_active_halts(orders).values())


def can_leave(world: World, instance: Instance) -> bool:
    """Whether it is there to say goodbye, and enough stay."""
    if (
        not (instance.is_member and instance.honest and is_admitted(instance))
        or instance.name in world.clones
    ):
        return False
    return sum(one.powered_on for one in world.list_honest_members()) > MIN_HONEST_PEERS


def leave_network(world: World, instance: Instance) -> bool:
    """It leaves; False where the drive did not let it say so, or it died before it knew."""
    world.run_operation(
        instance, "leave", lambda: join_module.leave_network(instance.get_context())
    )
    if not instance.home.state.get_int("left"):
        return False
    instance.is_member = False
    instance.kill_processes()
    return True


def try_admit(world: World, instance: Instance) -> object:
    """The steward admits a newcomer or another holder; False: not yet, ask again.

    Whose join died, or whose card is another's by now (the steward says so), joins again first.
    """
    if world.instances.get(instance.name) is not instance or instance.home.state.get_int("left"):
        return True
    if instance.is_member and world.steward.admit(
        instance.name, instance.signer, reuse=instance.reuses_name
    ):
        return True
    entered = world.join_network(instance)
    return entered and world.steward.admit(
        instance.name, instance.signer, reuse=instance.reuses_name
    )


def is_admitted(instance: Instance) -> bool:
    """Whether a tick of it has gone through once: it has beaten, so it is a member."""
    return instance.home.state.get_int("beat_seq") > 0


JOIN_CRASH_PERMILLE = 200  # permille of the joins that others do on their way
COMMAND_STEPS = {"repair": 12, "join": 11, "goodbye": 7}  # about as many as each passes


def defer_until_commit(instance: Instance, phase: str, action: StepAction) -> StepAction:
    """The same where a transaction of it is about to end ("commit"), or has ("committed")."""

    def wait(when: str, op: str, path: str, data: bytes) -> None:
        if when == phase:
            action(when, op, path, data)
        else:
            instance.arm_action(instance.steps + 1, wait)

    return wait


@contextmanager
def crash_during_command(
    world: World, instance: Instance, rng: SeededRng, command: str
) -> Iterator[str]:
    """The command in the block dies at a step of it, unless it has ended by then; in words."""
    at = 1 + rng.randrange(COMMAND_STEPS[command])
    power = rng.roll_permille(350)
    how = "without power" if power else "killed"
    with instance.suspend_armed_actions():
        instance.power_cut_armed = power
        torn = rng.roll_permille(300)
        end = (
            make_power_cut_action(world, instance)
            if power
            else make_kill_action(world, instance.view, torn=torn)
        )
        if rng.roll_permille(400):
            moment = rng.choice(("commit", "committed"))
            instance.arm_action(1, defer_until_commit(instance, moment, end))
            yield f"{how} when it {'would have ' * (moment == 'commit')}committed"
        else:
            instance.arm_action(at, end)
            yield f"{how} at step {at}"


def maybe_retry_command(
    world: World, instance: Instance, rng: SeededRng, command: Callable[[], object]
) -> str:
    """What its owner does about a command that died: the same at once, or in a while, or nothing.

    Nothing, because what it died of was the last thing it showed, and what was wanted is done as
    far as anybody can see.
    """
    when = rng.choice(("at once", "in a while", "never"))

    def try_again() -> None:
        if (
            world.instances.get(instance.name) is instance
            and instance.powered_on
            and instance.name not in world.clones
        ):
            command()

    if when == "at once":
        with instance.suspend_armed_actions():
            try_again()
    elif when == "in a while":
        world.schedule(draw_duration_ms(world, rng, 3), try_again)
    return f"tried again {when}"


def join_with_possible_crash(world: World, instance: Instance, rng: SeededRng) -> bool:
    """It joins, and may die on the way (then it is no member yet); False: the drive refused."""
    if not rng.roll_permille(JOIN_CRASH_PERMILLE):
        return world.join_network(instance)
    with crash_during_command(world, instance, rng, "join"):
        entered = world.join_network(instance)
    if entered or instance.failure != "killed":
        return entered
    instance.is_member = False
    return True


@register_fault
def inject_join(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A newcomer puts its card in the shared folder; the steward admits it after a while."""
    name = next((one for one in NEWCOMERS if one not in world.instances), None)
    if name is None:
        return None
    newcomer = world.create_instance(name)
    newcomer.view.lags += DRIVE_LAGS[world.plan.scenario.drive]
    newcomer.view.store = instance.view.store
    if not join_with_possible_crash(world, newcomer, rng.fork("enter")):
        world.drive.views.pop(newcomer.view.owner)
        return None
    world.instances[name] = newcomer
    world.schedule_recovery(draw_duration_ms(world, rng), lambda: try_admit(world, newcomer))
    return f"{name} asks to be admitted{'' if newcomer.is_member else ', and dies of it'}"


@register_fault
def inject_leave(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A peer says goodbye; at least three stay.

    What the drive does not let it say, it has not said: it stays.
    """
    if not can_leave(world, instance):
        return None
    with instance.suspend_armed_actions():
        return "said goodbye" if leave_network(world, instance) else None


@register_fault
def inject_rejoin(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Somebody who left comes back, with the home and the key that it had.

    It enters again; no steward is needed, because the roster still names it.
    """
    gone = [
        one for _, one in sorted(world.instances.items()) if not one.is_member and one.powered_on
    ]
    if not gone:
        return None
    back = rng.choice(gone)
    if not join_with_possible_crash(world, back, rng.fork("enter")):
        return None
    if back.is_member:
        return f"{back.name} is back"

    def once_more() -> object:
        still = world.instances.get(back.name) is back and not back.is_member
        return not still or world.join_network(back)

    world.schedule_recovery(draw_duration_ms(world, rng), once_more)
    return f"{back.name} was to be back, and its join died"


MAX_NAME_REUSES = 2


@register_fault
def inject_name_reuse(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A machine is lost with its home and key; another one takes the name over with a new key.

    The name goes to a new instance; `admit --reuse` makes the old key compromised.

    What is promised then: what the old home wrote and nobody had journalled is lost with it, and
    refused once the key is compromised. What was written to the old holder need not reach the
    new one. What others write from now on must.
    """
    taken = sum(one.reuses_name for one in world.instances.values())
    alone = instance.name in world.clones or not instance.honest or not is_admitted(instance)
    if alone or taken >= MAX_NAME_REUSES or world.drive.partitions:
        return None
    heir = world.create_instance(instance.name, "holder", world.round)
    heir.reuses_name = True
    heir.view.lags += DRIVE_LAGS[world.plan.scenario.drive]
    if not join_with_possible_crash(world, heir, rng.fork("enter")):
        world.drive.views.pop(heir.view.owner)
        return None
    instance.powered_on = instance.is_member = False
    instance.kill_processes()
    world.drive.views.pop(instance.view.owner, None)
    world.instances[instance.name] = heir
    world.ledger.waive_lost_messages(instance.name, ())
    world.ledger.waive_messages_to(instance.name)
    world.schedule_recovery(draw_duration_ms(world, rng), lambda: try_admit(world, heir))
    return f"{instance.name} is another one from now on{'' if heir.is_member else ', once it has joined'}"


@register_fault
def inject_interrupted_command(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A repair, a join or a goodbye dies in the middle; its owner does it again, or not.

    Whether it needed that or not: to repair or to join once more is harmless.
    """
    if instance.name in world.clones or not instance.honest:
        return None
    what = rng.choice(("repair", "repair", "join", "goodbye"))
    if what == "goodbye" and not can_leave(world, instance):
        return None
    command = _make_command(world, instance, what)
    with crash_during_command(world, instance, rng, what) as words:
        command()
    if instance.failure != "killed":
        return f"a {what} came through"
    return f"a {what} died, {words}; {maybe_retry_command(world, instance, rng, command)}"


def _make_command(world: World, instance: Instance, command_name: str) -> Callable[[], object]:
    if command_name == "repair":
        return lambda: world.repair(instance)
    if command_name == "join":
        return lambda: instance.is_member and world.join_network(instance)
    return lambda: can_leave(world, instance) and leave_network(world, instance)


@register_fault
def inject_interleaving(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """In a tick or a send somebody else acts first: a neighbour, a second process, the steward."""
    send = rng.fork("send")
    if send.roll_permille(200):
        text, act = _choose_concurrent_action(world, instance, send)
        words = run_during_send(world, instance, send, _defer_until_idle(instance, act))
        return words and f"{text} {words}"
    told = []
    for number in range(1 + rng.randrange(3)):
        one = rng.fork(number)
        text, act = _choose_concurrent_action(world, instance, one)
        at = 1 + one.randrange(instance.expected_steps)
        instance.arm_action(at, _defer_until_idle(instance, act))
        told.append(f"{text} at step {at}")
    return ", ".join(told)


def _defer_until_idle(instance: Instance, act: Callable[[], None]) -> StepAction:
    def when_free(when: str, op: str, path: str, data: bytes) -> None:
        if instance.database.has_open_transaction or instance.running_processes != 1:
            instance.arm_action(instance.steps + 1, when_free)
        else:
            act()

    return when_free


def _choose_concurrent_action(
    world: World, instance: Instance, rng: SeededRng
) -> tuple[str, Callable[[], None]]:
    others = [one for one in world.list_members() if one is not instance and one.powered_on]
    others += [one for _, one in sorted(world.clones.items())]
    what = rng.randrange(12)
    if what < 4 or not others:
        to = [one.name for one in world.list_members() if one.name != instance.name]
        return "it sends, too", lambda: _send_concurrently(world, instance, to, rng)
    if what >= 10:
        return _choose_steward_action(world, instance, rng.fork("steward"))
    other = rng.choice(others)
    if what < 8:
        return f"{_describe_instance(world, other)} ticks", lambda: _tick_if_idle(world, other)
    return f"{_describe_instance(world, other)} sends", lambda: _send_concurrently(
        world, other, [instance.name], rng
    )


def _choose_steward_action(
    world: World, instance: Instance, rng: SeededRng
) -> tuple[str, Callable[[], None]]:
    waiting = [one for one in world.list_members() if not is_admitted(one)]
    if waiting and rng.roll_permille(600):
        one = instance if instance in waiting else rng.choice(waiting)
        return f"the steward admits {one.name}", lambda: _admit_if_present(world, one)
    scope = rng.choice((f"{instance.name}@{world.cluster}", "*"))
    if rng.roll_permille(500) and world.steward.halt(scope):
        world.schedule_recovery(2 * world.every_ms, lambda: lift_halts(world, scope))
        return f"the steward lifts the halt of {scope}", lambda: _resume_scope(world, scope)
    return f"the steward halts {scope}", lambda: _halt_temporarily(world, scope)


def _describe_instance(world: World, instance: Instance) -> str:
    return (
        f"a twin of {instance.name}"
        if world.clones.get(instance.name) is instance
        else instance.name
    )


def _tick_if_idle(world: World, other: Instance) -> None:
    if other.running_processes == 0 and other.powered_on and other.is_member:
        world.tick(other)


def _send_concurrently(world: World, instance: Instance, to: list[str], rng: SeededRng) -> None:
    reader = rng.choice(["all", *to])
    if reader == instance.name or (
        instance.running_processes and instance.database.has_open_transaction
    ):
        return
    failed = instance.failure
    report = instance.report
    words = f"meanwhile {instance.name} {world.now_ms}"
    world.send_message(instance, [reader], Note(text=words))
    instance.failure = failed
    instance.report = report


def _admit_if_present(world: World, instance: Instance) -> None:
    if world.instances.get(instance.name) is instance and instance.is_member:
        world.steward.admit(instance.name, instance.signer, reuse=instance.reuses_name)


def _resume_scope(world: World, scope: str) -> None:
    world.steward.resume(scope)


def _halt_temporarily(world: World, scope: str) -> None:
    if world.steward.halt(scope):
        world.schedule_recovery(2 * world.every_ms, lambda: lift_halts(world, scope))


@register_fault
def inject_chatty_handlers(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """An agent gets handlers that answer whatever comes, and ask everybody about it, for ever."""
    if instance.has_custom_handlers or not instance.honest:
        return None

    def talk(received: Received, view: HandlerView) -> list[Effect]:
        back = received.item if received.cause is None else received.cause
        others = [
            one.identity.address for one in world.list_honest_members() if one is not instance
        ]
        return [
            Send(to=back.head.author, body=Answer(text="so it is")),
            Publish(body=Question(text="and what do you all say?")),
            *(Send(to=to, body=Question(text="and what do you say?")) for to in others),
        ]

    instance.add_custom_handler(talk)
    return "has something to say about everything"
