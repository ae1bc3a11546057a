"""What agents write, and what the people who run the machines do about what their peer tells them.

Agents write messages of every kind, as often as the scenario says. Their owners read what
`peer tick` says and do it: join again, ask to be admitted, `peer repair`. While faults are about
they take their time; in the quiet phase they come at once. They show the steward what waits for a
yes.
"""

from __future__ import annotations

from peer.simulation.instance import Instance
from peer.simulation.ledger import ALL
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from soma_protocol import DAY_MS
from soma_protocol.messages import Alert, Announcement, Body, Insight, Note, Question, TaskOffer
from soma_protocol.tasks import AGENT

TOPICS = ("copper", "tin", "iron", "salt")


def plan_messages(world: World, instance: Instance) -> list[tuple[int, list[str], Body]]:
    """(ms since the round began, to whom, what) of the messages it writes in this round."""
    if not world.plan.allows_messages(f"{world.display_name(instance.name)}:{world.round}"):
        return []
    chance = world.make_rng("messages", instance.name, world.round)
    found = []
    for kind, percent in world.plan.scenario.traffic.items():
        count = percent // 100 + chance.roll_permille(percent % 100 * 10)
        for number in range(count):
            at = chance.randrange(world.every_ms)
            words = f"{kind} {number} of {instance.name} in round {world.round}"
            to = _choose_recipients(world, instance, kind, chance)
            if to:
                found.append((at, to, _make_body(kind, words, chance)))
    return found


def _choose_recipients(world: World, instance: Instance, kind: str, rng: SeededRng) -> list[str]:
    others = [one.name for one in world.list_members() if one.name != instance.name]
    if kind in ("insight", "announcement") or not others:
        return [ALL]
    if kind == "question" and rng.roll_permille(500):
        return [ALL]
    if kind == "note" and world.linked and rng.roll_permille(300):
        there = world.linked[rng.choice(sorted(world.linked))]
        return [f"{rng.choice([one.name for one in there.list_members()])}@{there.cluster}"]
    if len(others) > 2 and rng.roll_permille(150):
        return sorted(rng.sample(others, 2))
    return [rng.choice(others)]


def _make_body(kind: str, text: str, rng: SeededRng) -> Body:
    topics = (rng.choice(TOPICS),)
    if kind == "insight":
        return Insight(text=text, topics=topics, confidence=500 + rng.randrange(500))
    if kind == "announcement":
        return Announcement(text=text, topics=topics)
    if kind == "question":
        return Question(text=text, topics=topics)
    if kind == "task":
        return TaskOffer(task="", method=AGENT, text=text)
    if kind == "alert":
        return Alert(text=text, severity=rng.choice(("info", "warn", "critical")))
    return Note(text=text)


MAX_OPERATOR_DELAY_SLOTS = 3
DECISION_PERMILLE = 300
APPROVAL_PERMILLE = 750  # how soon the steward answers, and how
MAX_REQUEST_AGE_DAYS = 6  # what waits longer may lapse before anybody answers (ASK-6)
MAX_REPAIRS = 6  # of one instance in the quiet phase; more would hide what never settles


def simulate_operator(world: World, instance: Instance) -> None:
    """Look after one instance before its next tick."""
    if world.steward.has_required_approval and instance.honest:
        _decide_pending_requests(world, instance)
    if world.quiet and _needs_repair(world, instance):
        _repair_instance(world, instance)
        return
    if world.quiet and _is_halted(instance):
        # The steward sees what holds and lifts it, also what no folder remembers.
        world.steward.resume("*")
    if instance.report is None or instance.report.human is None:
        instance.paused_slots = 0
        return
    instance.paused_slots += 1
    slow = world.make_rng("operator", instance.name, instance.slot).randrange(
        MAX_OPERATOR_DELAY_SLOTS
    )
    if not world.quiet and instance.paused_slots <= slow:
        return
    if "not admitted" in instance.report.human:
        if world.join_network(instance):
            world.steward.admit(instance.name, instance.signer, reuse=instance.reuses_name)
    elif "repair" in instance.report.human:
        _repair_instance(world, instance)


def _decide_pending_requests(world: World, instance: Instance) -> None:
    """The steward says yes to some of it and no to some; a few things wait."""
    address = instance.identity.address
    rows = instance.home.db.read("SELECT item, hash FROM ask WHERE state = 'open' ORDER BY item")
    for item, digest in rows:
        message = world.ledger.messages.get(item)
        rounds = 0 if message is None else world.round - message.round
        if rounds * world.every_ms >= MAX_REQUEST_AGE_DAYS * DAY_MS:
            world.ledger.waive_message(item)
        now = world.make_rng("answered", instance.name, item, instance.slot)
        if not (world.quiet or now.roll_permille(DECISION_PERMILLE)):
            continue
        yes = world.make_rng("yes", instance.name, item).roll_permille(APPROVAL_PERMILLE)
        if world.steward.decide(digest, address, approve=yes) and not yes:
            world.ledger.waive_message(item)
            world.record_reaction("denied")


def _is_halted(instance: Instance) -> bool:
    problems = [] if instance.report is None else instance.report.problems
    return any(problem.startswith("halted: ") for problem in problems)


def _repair_instance(world: World, instance: Instance) -> None:
    if world.clones.get(instance.name) is not None:
        world.stop_clone(instance.name)  # which repairs the first
    else:
        world.repair(instance)


def _needs_repair(world: World, instance: Instance) -> bool:
    """Whether a concern of its own home, or of a neighbour about it, asks for a repair."""
    if instance.repairs >= MAX_REPAIRS or not instance.honest:
        return False
    own = _list_open_notices(instance)
    if any(key.startswith(("claim:", "refused:")) for key in own):
        return any(
            world.instances[name].honest
            for key in own
            if key.startswith(("claim:", "refused:"))
            and (name := key.split(":")[1].partition("@")[0]) in world.instances
        )
    address = instance.identity.address
    epoch = instance.home.state.epoch
    told = {f"frozen:{address}:{epoch}", f"returned:{address}"}
    return any(
        told & {*_list_open_notices(other)}
        for other in world.list_honest_members()
        if other is not instance
    )


def _list_open_notices(instance: Instance) -> list[str]:
    rows = instance.home.db.read("SELECT key FROM concern WHERE resolved IS NULL ORDER BY key")
    return [row[0] for row in rows]
