"""The simulated agents that send messages and the operators who look after peers.

Agents send messages of every kind at the scenario's rates. Operators follow the advice of `peer
tick`: they join again, ask for admission or run `peer member repair`. They react after a delay
while faults are active, and immediately in the quiet phase. They also pass approval requests to the
steward.

Message texts determine item ids and seed random numbers, so changing them changes every run.
"""

from __future__ import annotations

from functools import partial

from peer.home.encryption.keyring import get_hold_reason
from peer.home.storage import state_keys
from soma_protocol import DAY_MS
from soma_protocol.governance.documents import is_below
from soma_protocol.messages import Alert, Body, Insight, Note, Question
from soma_protocol.records import replace
from tests.simulation.simulator.extensions import TimedAction, list_workloads
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.ledger import ALL
from tests.simulation.simulator.plan import TRAFFIC_KINDS
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World

TOPICS = ("copper", "tin", "iron", "salt")
_SUBJECT_LETTERS = tuple("bcdfghjkmnpqrtvwxz")  # No word of these has a shorter stem.


def plan_messages(world: World, instance: Instance) -> list[TimedAction]:
    """Draw the messages that a peer will send in the current round."""
    if not world.plan.allows_messages(f"{world.display_name(instance.name)}:{world.round}"):
        return []
    rng = world.make_rng("messages", instance.name, world.round)
    messages: list[TimedAction] = []
    senders = {
        kind: extension for extension in list_workloads() for kind in extension.traffic_kinds
    }
    for kind, percent in world.plan.scenario.traffic.items():
        if kind not in (*TRAFFIC_KINDS, *senders):
            continue
        count = percent // 100 + rng.roll_permille(percent % 100 * 10)
        for number in range(count):
            offset_ms = rng.randrange(world.every_ms)
            text = f"{kind} {number} of {instance.name} in round {world.round}"
            to = _choose_recipients(world, instance, kind, rng)
            body = _add_subject(world, instance, to, _make_body(kind, text, rng))
            if kind in senders:
                messages.append((offset_ms, partial(senders[kind].send, world, instance, to, text)))
            else:
                messages.append((offset_ms, partial(world.send_message, instance, to, body)))
    return messages


def _choose_recipients(world: World, instance: Instance, kind: str, rng: SeededRng) -> list[str]:
    others = [member.name for member in world.list_members() if member.name != instance.name]
    if kind in ("insight", "broadcast") or not others:
        return [ALL]
    if kind == "question" and rng.roll_permille(500):
        return [ALL]
    if kind == "note" and world.linked and rng.roll_permille(300):
        remote_world = world.linked[rng.choice(sorted(world.linked))]
        name = rng.choice([member.name for member in remote_world.list_members()])
        return [f"{name}@{remote_world.cluster}"]
    if len(others) > 2 and rng.roll_permille(150):
        return sorted(rng.sample(others, 2))
    return [rng.choice(others)]


def _add_subject(world: World, instance: Instance, to: list[str], body: Body) -> Body:
    """Give an insight a unique subject, and make a question ask about a recipient's latest one.

    A question then has exactly one relevant insight, or none if that is not stored or not trusted.
    """
    if not isinstance(body, Insight | Question):
        return body
    rng = world.make_rng("subject", body.text)
    subject = " ".join("".join(rng.choice(_SUBJECT_LETTERS) for _ in range(8)) for _ in range(2))
    if isinstance(body, Insight):
        world.latest_subjects[instance.name] = subject
        return replace(body, text=f"{body.text} is about {subject}")
    names = [name for name in sorted(world.latest_subjects) if ALL in to or name in to]
    subject = world.latest_subjects[rng.choice(names)] if names else subject
    siblings = [
        sibling
        for region, upper in world.linked.items()
        if is_below(world.cluster, region)
        for sibling in upper.linked.values()
    ]
    if distant := sorted(text for each in siblings for text in each.latest_subjects.values()):
        subject = rng.choice(distant)
    return replace(body, text=f"what is {subject}")


def _make_body(kind: str, text: str, rng: SeededRng) -> Body:
    topics = (rng.choice(TOPICS),)
    if kind == "insight":
        return Insight(text=text, topics=topics, confidence=500 + rng.randrange(500))
    if kind == "question":
        return Question(text=text, topics=topics)
    if kind == "alert":
        return Alert(text=text, severity=rng.choice(("info", "warn", "critical")))
    return Note(text=text)


MAX_OPERATOR_DELAY_SLOTS = 3
DECISION_PERMILLE = 300  # The probability per slot that the steward decides a request.
ROTATION_PERMILLE = 100  # The probability per slot that a held-back peer's operator reacts.
APPROVAL_PERMILLE = 750  # The probability that a decision is an approval.
MAX_REQUEST_AGE_DAYS = 6  # An older request may lapse undecided (ASK-4).
MAX_REPAIRS = 6  # Per peer in the quiet phase; more would mask a failure to converge.


def simulate_operator(world: World, instance: Instance) -> None:
    """Simulate the human who looks after a peer, just before the peer's tick.

    The operator gets approval requests decided, and has a stuck peer repaired, resumed or rejoined.
    """
    if world.steward.has_required_approval and instance.honest:
        _decide_pending_requests(world, instance)
    _replace_unusable_key(world, instance)
    if world.quiet and _needs_repair(world, instance):
        _repair_instance(world, instance)
        return
    if world.quiet and instance.pause_cause == "halted":
        # The steward lifts every remaining halt, including those deleted from the drive.
        world.steward.resume("*")
    if instance.report is None or instance.report.required_action is None:
        instance.paused_slots = 0
        return
    instance.paused_slots += 1
    delay_slots = world.make_rng("operator", instance.name, instance.slot).randrange(
        MAX_OPERATOR_DELAY_SLOTS
    )
    if not world.quiet and instance.paused_slots <= delay_slots:
        return
    if instance.pause_cause == "not-admitted":
        if _has_void_admission(world, instance):
            world.retire(instance)
        elif world.join_network(instance):
            world.steward.admit(instance.name, instance.signer, reuse=instance.reuses_name)
    elif instance.pause_cause == "needs-repair":
        _repair_instance(world, instance)


def _replace_unusable_key(world: World, instance: Instance) -> None:
    """Ask the steward for a new cluster key, sooner or later, if a running peer has none."""
    heartbeat = instance.home.state.get(state_keys.HEARTBEAT)
    if heartbeat is None or b'"encrypted"' in heartbeat or instance.pause_cause:
        return
    rng = world.make_rng("rotation", instance.name, instance.slot)
    is_noticed = world.quiet or rng.roll_permille(ROTATION_PERMILLE)
    if is_noticed and get_hold_reason(instance.get_local()) in ("removed_holder", "no_box"):
        world.steward.rotate_key()


def _has_void_admission(world: World, instance: Instance) -> bool:
    """Return whether a peer's ticket admitted a second key too, or its admitter was removed."""
    uses = [
        use for use in world.ledger.admissions if use["request"]["signed"]["name"] == instance.name
    ]
    current_keys = {member.signer.key for member in world.list_members()}
    return any(not {use["key"], use["request"]["signed"]["key"]} <= current_keys for use in uses)


def _decide_pending_requests(world: World, instance: Instance) -> None:
    """Make the steward approve or deny some of a peer's open requests; the rest wait."""
    address = instance.identity.address
    rows = instance.home.db.read(
        "SELECT id, digest FROM approval WHERE state = 'open' AND decider = 'steward' ORDER BY id"
    )
    for item_id, digest in rows:
        message = world.ledger.messages.get(item_id)
        age_rounds = 0 if message is None else world.round - message.round
        if age_rounds * world.every_ms >= MAX_REQUEST_AGE_DAYS * DAY_MS:
            world.ledger.waive_message(item_id)
        decision_rng = world.make_rng("answered", instance.name, item_id, instance.slot)
        if not (world.quiet or decision_rng.roll_permille(DECISION_PERMILLE)):
            continue
        approve = world.make_rng("yes", instance.name, item_id).roll_permille(APPROVAL_PERMILLE)
        if world.steward.decide(digest, address, approve=approve) and not approve:
            world.ledger.waive_message(item_id)
            world.totals["denied"] += 1


def _repair_instance(world: World, instance: Instance) -> None:
    if world.clones.get(instance.name) is not None:
        world.stop_clone(instance.name)  # This also repairs the original.
    else:
        world.repair(instance)


def _needs_repair(world: World, instance: Instance) -> bool:
    """Return whether a problem in the peer's home, or a neighbour's, calls for a repair."""
    if instance.repairs >= MAX_REPAIRS or not instance.honest:
        return False
    if problems := instance.home.problems.list_open("invalid_receipt", "refused_page"):
        names = (problem.subject.partition("@")[0] for problem in problems)
        return any(world.instances[name].honest for name in names if name in world.instances)
    address = instance.identity.address
    epoch = instance.home.state.epoch
    return any(
        f"{address}:{epoch}" in other.home.problems.get_subjects("forked_stream")
        or address in other.home.problems.get_subjects("ended_epoch")
        for other in world.list_honest_members()
        if other is not instance
    )
