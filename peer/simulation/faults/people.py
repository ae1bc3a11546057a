"""What people do, or leave half done: join, leave, come back, take over a name, act in between."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from peer.membership import join as join_module
from peer.simulation.chance import Chance
from peer.simulation.drive import DRIVES
from peer.simulation.faults import fault, honest_min
from peer.simulation.faults.files import spans
from peer.simulation.faults.machines import dark, in_a_send, killed
from peer.simulation.instance import Action, Instance
from peer.simulation.scenario import NEWCOMERS
from peer.simulation.world import World
from protocol import canonical, wire
from protocol.effect import Effect, Publish, Send
from protocol.governance.documents import ORDER, Order, contains, halts_in_force
from protocol.handler import Received, View
from protocol.messages import Answer, Note, Question


def lift(world: World, scope: str) -> bool:
    """The steward lifts every halt within a scope; False where the drive refused."""
    if world.steward.resume(scope):
        return True
    orders: dict[str, Order] = {}
    for data in world.ledger.signed.values():  # also what no folder remembers
        value = canonical.decode(data)
        if value["signed"]["type"] == ORDER:
            orders[value["head"]["signed"]["hash"]] = wire.trusted(Order, value["signed"])
    return not any(contains(scope, halt.scope) for halt in halts_in_force(orders).values())


def may_leave(world: World, who: Instance) -> bool:
    """Whether it is there to say goodbye, and enough stay."""
    if not (who.member and who.honest and is_admitted(who)) or who.name in world.twins:
        return False
    return sum(one.on for one in world.honest()) > honest_min


def say_goodbye(world: World, who: Instance) -> bool:
    """It leaves; False where the drive did not let it say so, or it died before it knew."""
    world.live(who, "leave", lambda: join_module.leave(who.process()))
    if not who.home.state.number("left"):
        return False
    who.member = False
    who.die()
    return True


def admit(world: World, one: Instance) -> object:
    """The steward admits a newcomer or another holder; False: not yet, ask again.

    Whose join died, or whose card is another's by now (the steward says so), joins again first.
    """
    if world.instances.get(one.name) is not one or one.home.state.number("left"):
        return True
    if one.member and world.steward.admit(one.name, one.signer, reuse=one.takes_over):
        return True
    entered = world.enter(one)
    return entered and world.steward.admit(one.name, one.signer, reuse=one.takes_over)


def is_admitted(one: Instance) -> bool:
    """Whether a tick of it has gone through once: it has beaten, so it is a member."""
    return one.home.state.number("beat_seq") > 0


DIED = 200  # permille of the joins that others do on their way
steps_max = {"repair": 12, "join": 11, "goodbye": 7}  # about as many as each passes


def commits(who: Instance, moment: str, action: Action) -> Action:
    """The same where a transaction of it is about to end ("commit"), or has ("committed")."""

    def wait(when: str, op: str, path: str, data: bytes) -> None:
        if when == moment:
            action(when, op, path, data)
        else:
            who.arm(who.steps + 1, wait)

    return wait


@contextmanager
def dying(world: World, who: Instance, chance: Chance, command: str) -> Iterator[str]:
    """The command in the block dies at a step of it, unless it has ended by then; in words."""
    at = 1 + chance.below(steps_max[command])
    power = chance.hits(350)
    how = "without power" if power else "killed"
    with who.unharmed():
        who.power_may_go = power
        torn = chance.hits(300)
        end = dark(world, who) if power else killed(world, who.view, torn=torn)
        if chance.hits(400):
            moment = chance.pick(("commit", "committed"))
            who.arm(1, commits(who, moment, end))
            yield f"{how} when it {'would have ' * (moment == 'commit')}committed"
        else:
            who.arm(at, end)
            yield f"{how} at step {at}"


def again(world: World, who: Instance, chance: Chance, command: Callable[[], object]) -> str:
    """What its owner does about a command that died: the same at once, or in a while, or nothing.

    Nothing, because what it died of was the last thing it showed, and what was wanted is done as
    far as anybody can see.
    """
    when = chance.pick(("at once", "in a while", "never"))

    def try_again() -> None:
        if world.instances.get(who.name) is who and who.on and who.name not in world.twins:
            command()

    if when == "at once":
        with who.unharmed():
            try_again()
    elif when == "in a while":
        world.later(spans(world, chance, 3), try_again)
    return f"tried again {when}"


def enter(world: World, who: Instance, chance: Chance) -> bool:
    """It joins, and may die on the way (then it is no member yet); False: the drive refused."""
    if not chance.hits(DIED):
        return world.enter(who)
    with dying(world, who, chance, "join"):
        entered = world.enter(who)
    if entered or who.failed != "killed":
        return entered
    who.member = False
    return True


@fault
def join(world: World, who: Instance, chance: Chance) -> str | None:
    """A newcomer puts its card in the shared folder; the steward admits it after a while."""
    name = next((one for one in NEWCOMERS if one not in world.instances), None)
    if name is None:
        return None
    newcomer = world.make(name)
    newcomer.view.lags += DRIVES[world.plan.scenario.drive]
    newcomer.view.store = who.view.store
    if not enter(world, newcomer, chance.fork("enter")):
        world.drive.views.pop(newcomer.view.who)
        return None
    world.instances[name] = newcomer
    world.until(spans(world, chance), lambda: admit(world, newcomer))
    return f"{name} asks to be admitted{'' if newcomer.member else ', and dies of it'}"


@fault
def leave(world: World, who: Instance, chance: Chance) -> str | None:
    """A peer says goodbye; at least three stay.

    What the drive does not let it say, it has not said: it stays.
    """
    if not may_leave(world, who):
        return None
    with who.unharmed():
        return "said goodbye" if say_goodbye(world, who) else None


@fault
def rejoin(world: World, who: Instance, chance: Chance) -> str | None:
    """Somebody who left comes back, with the home and the key that it had.

    It enters again; no steward is needed, because the roster still names it.
    """
    gone = [one for _, one in sorted(world.instances.items()) if not one.member and one.on]
    if not gone:
        return None
    back = chance.pick(gone)
    if not enter(world, back, chance.fork("enter")):
        return None
    if back.member:
        return f"{back.name} is back"

    def once_more() -> object:
        still = world.instances.get(back.name) is back and not back.member
        return not still or world.enter(back)

    world.until(spans(world, chance), once_more)
    return f"{back.name} was to be back, and its join died"


holders_max = 2


@fault
def new_holder(world: World, who: Instance, chance: Chance) -> str | None:
    """A machine is lost with its home and key; another one takes the name over with a new key.

    The name goes to a new instance; `admit --reuse` makes the old key compromised.

    What is promised then: what the old home wrote and nobody had journalled is lost with it, and
    refused once the key is compromised. What was written to the old holder need not reach the
    new one. What others write from now on must.
    """
    taken = sum(one.takes_over for one in world.instances.values())
    alone = who.name in world.twins or not who.honest or not is_admitted(who)
    if alone or taken >= holders_max or world.drive.sides:
        return None
    heir = world.make(who.name, "holder", world.round)
    heir.takes_over = True
    heir.view.lags += DRIVES[world.plan.scenario.drive]
    if not enter(world, heir, chance.fork("enter")):
        world.drive.views.pop(heir.view.who)
        return None
    who.on = who.member = False
    who.die()
    world.drive.views.pop(who.view.who, None)
    world.instances[who.name] = heir
    world.ledger.take_back(who.name, ())
    world.ledger.give_up(who.name)
    world.until(spans(world, chance), lambda: admit(world, heir))
    return f"{who.name} is another one from now on{'' if heir.member else ', once it has joined'}"


@fault
def half_done(world: World, who: Instance, chance: Chance) -> str | None:
    """A repair, a join or a goodbye dies in the middle; its owner does it again, or not.

    Whether it needed that or not: to repair or to join once more is harmless.
    """
    if who.name in world.twins or not who.honest:
        return None
    what = chance.pick(("repair", "repair", "join", "goodbye"))
    if what == "goodbye" and not may_leave(world, who):
        return None
    command = _command_of(world, who, what)
    with dying(world, who, chance, what) as words:
        command()
    if who.failed != "killed":
        return f"a {what} came through"
    return f"a {what} died, {words}; {again(world, who, chance, command)}"


def _command_of(world: World, who: Instance, what: str) -> Callable[[], object]:
    if what == "repair":
        return lambda: world.repair(who)
    if what == "join":
        return lambda: who.member and world.enter(who)
    return lambda: may_leave(world, who) and say_goodbye(world, who)


@fault
def interleave(world: World, who: Instance, chance: Chance) -> str | None:
    """In a tick or a send somebody else acts first: a neighbour, a second process, the steward."""
    send = chance.fork("send")
    if send.hits(200):
        text, act = _somebody(world, who, send)
        words = in_a_send(world, who, send, _when_free(who, act))
        return words and f"{text} {words}"
    told = []
    for number in range(1 + chance.below(3)):
        one = chance.fork(number)
        text, act = _somebody(world, who, one)
        at = 1 + one.below(who.steps_before)
        who.arm(at, _when_free(who, act))
        told.append(f"{text} at step {at}")
    return ", ".join(told)


def _when_free(who: Instance, act: Callable[[], None]) -> Action:
    def when_free(when: str, op: str, path: str, data: bytes) -> None:
        if who.database.busy or who.depth != 1:
            who.arm(who.steps + 1, when_free)
        else:
            act()

    return when_free


def _somebody(world: World, who: Instance, chance: Chance) -> tuple[str, Callable[[], None]]:
    others = [one for one in world.active() if one is not who and one.on]
    others += [one for _, one in sorted(world.twins.items())]
    what = chance.below(12)
    if what < 4 or not others:
        to = [one.name for one in world.active() if one.name != who.name]
        return "it sends, too", lambda: _sends(world, who, to, chance)
    if what >= 10:
        return _steward_acts(world, who, chance.fork("steward"))
    other = chance.pick(others)
    if what < 8:
        return f"{_name_of(world, other)} ticks", lambda: _ticks(world, other)
    return f"{_name_of(world, other)} sends", lambda: _sends(world, other, [who.name], chance)


def _steward_acts(world: World, who: Instance, chance: Chance) -> tuple[str, Callable[[], None]]:
    waiting = [one for one in world.active() if not is_admitted(one)]
    if waiting and chance.hits(600):
        one = who if who in waiting else chance.pick(waiting)
        return f"the steward admits {one.name}", lambda: _admits(world, one)
    scope = chance.pick((f"{who.name}@{world.cluster}", "*"))
    if chance.hits(500) and world.steward.halt(scope):
        world.until(2 * world.every_ms, lambda: lift(world, scope))
        return f"the steward lifts the halt of {scope}", lambda: _resumes(world, scope)
    return f"the steward halts {scope}", lambda: _halts(world, scope)


def _name_of(world: World, one: Instance) -> str:
    return f"a twin of {one.name}" if world.twins.get(one.name) is one else one.name


def _ticks(world: World, other: Instance) -> None:
    if other.depth == 0 and other.on and other.member:
        world.tick(other)


def _sends(world: World, one: Instance, to: list[str], chance: Chance) -> None:
    reader = chance.pick(["all", *to])
    if reader == one.name or (one.depth and one.database.busy):
        return
    failed, report = one.failed, one.report
    words = f"meanwhile {one.name} {world.now_ms}"
    world.write(one, [reader], Note(text=words))
    one.failed, one.report = failed, report


def _admits(world: World, one: Instance) -> None:
    if world.instances.get(one.name) is one and one.member:
        world.steward.admit(one.name, one.signer, reuse=one.takes_over)


def _resumes(world: World, scope: str) -> None:
    world.steward.resume(scope)


def _halts(world: World, scope: str) -> None:
    if world.steward.halt(scope):
        world.until(2 * world.every_ms, lambda: lift(world, scope))


@fault
def talkative(world: World, who: Instance, chance: Chance) -> str | None:
    """An agent gets handlers that answer whatever comes, and ask everybody about it, for ever."""
    if who.talkative or not who.honest:
        return None

    def talk(received: Received, view: View) -> list[Effect]:
        back = received.item if received.cause is None else received.cause
        others = [one.identity.address for one in world.honest() if one is not who]
        return [
            Send(to=back.head.author, body=Answer(text="so it is")),
            Publish(body=Question(text="and what do you all say?")),
            *(Send(to=to, body=Question(text="and what do you say?")) for to in others),
        ]

    who.talk(talk)
    return "has something to say about everything"
