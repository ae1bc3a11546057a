"""Workers of simulated peers: real tasks and real decisions about them; what agents do is scripted.

An agent is at its task for some rounds. What ends real agents ends it, it may fail or reach its
limit, it uses up tokens, and its result says which attempt it is of. It dies with its peer's
processes. Now and then a person stops a task.
"""

from __future__ import annotations

from dataclasses import dataclass
from io import StringIO

from peer.core.context import Context
from peer.simulation.faults.machines import killed
from peer.simulation.instance import ENGINE, Instance
from peer.simulation.world import World
from peer.storage.task_options import Options
from peer.storage.tasks import Task
from peer.tasks import queue, rights, team
from peer.worker import loop, resting
from peer.worker.attempt import Attempt, obstacle
from peer.worker.choice import choose
from peer.worker.outcome import Outcome
from protocol.tasks import AGENT

SQUAD = "dev"  # everybody who is there from the beginning
looks = 3  # of a worker in a round
rounds_max = 5  # that an agent needs
for_one_permille, fails_permille, limit_permille, stops_permille = 250, 80, 60, 150
look_tokens = 1_000  # that an agent uses up between two looks
_steps_max = 20  # a look passes about as many


@dataclass(slots=True, eq=False)
class Agent:
    """One at work. `grant`: "ID:ATTEMPT" as the task's keeper calls it; `over_ms`: by then done."""

    attempt: Attempt
    grant: str
    began_ms: int
    over_ms: int
    session: int
    tokens: int = 0


def want(world: World, who: Instance, to: list[str], text: str) -> None:
    """One `peer do`, for the squad or for one of its members."""
    for_one = world.chance("for one", text).hits(for_one_permille)
    options = Options(on=to[0]) if for_one and to[0] in world.instances else Options(squad=SQUAD)
    world.live(who, "do", lambda: _want(world, who.process(), text, options))


def _want(world: World, peer: Context, text: str, options: Options) -> None:
    under_way = peer.home.tasks.with_others()
    if under_way and not obstacle(peer) and world.chance("stops", text).hits(stops_permille):
        queue.stop(peer, under_way[-1].id)
        world.totals["tasks_stopped"] += 1
    # Outside the squad an agent needs a yes, and the stewards here say no.
    is_free = rights.squads_with(peer, peer.full(options.on or peer.name))
    queue.add(peer, text, method=AGENT if is_free else "noop", options=options)
    world.totals["tasks"] += 1


def work(world: World, who: Instance, number: int, dies_permille: int) -> None:
    """A worker looks after its agents, gives tasks away and begins others; it may die at that."""
    chance = world.chance("work", who.view.who, world.round, number)
    who.look(world.beats)
    for checker in world.checkers:
        checker.before(who, "work")
    with who.unharmed():
        if not world.quiet and chance.hits(dies_permille):
            who.arm(1 + chance.below(_steps_max), killed(world, who.view, torn=False))
        world.live(who, "work", lambda: _work(world, who))
    for checker in world.checkers:
        checker.after(who, "work", 0)
    who.look_away()


def _work(world: World, who: Instance) -> None:
    peer = who.process()
    for agent in who.agents[:]:
        outcome = agent.attempt.over()
        if outcome is None:
            agent.tokens += look_tokens
            with peer.home.transaction(durable=False):
                peer.home.tasks.heard(agent.session, None, agent.tokens, 0)
        if outcome is None and world.now_ms >= agent.over_ms:
            outcome = _outcome(world, peer, agent.grant)
        if outcome is not None:
            who.agents.remove(agent)
            _settle(peer, agent.attempt.task, outcome)
    for one in peer.home.tasks.of_others():  # who took over a name is in no squad, and has to ask
        if one.held:
            with peer.home.transaction():
                peer.home.tasks.refuse(one.id, "a steward said no", peer.clock.wall_ms())
    left = {one.n for one in peer.home.tasks.running()} - {one.attempt.task.n for one in who.agents}
    for n in sorted(left):
        loop.take_over(peer, peer.home.tasks.of(n))
    team.send_to(peer, team.hand_out(peer))
    while not obstacle(peer) and len(who.agents) < peer.settings.work.slots:
        queue.add_due(peer)
        with peer.home.transaction(durable=False):
            task = peer.home.tasks.claim(len(who.agents), peer.clock.wall_ms())
        if task is None:
            return
        if rights.may_begin(peer, task):
            _begin(world, who, peer, task)


def _begin(world: World, who: Instance, peer: Context, task: Task) -> None:
    if task.method == AGENT and isinstance(nobody := choose(peer, task, "on"), Outcome):
        _settle(peer, task, nobody)
        return
    chance, now = world.chance("agent", who.name, task.id, task.attempt), world.now_ms
    over_ms = now + chance.below(rounds_max * 1_000) * chance.below(world.every_ms) // 1_000
    with peer.home.transaction():
        session = peer.home.tasks.begin(task, ENGINE, "", None, peer.clock.wall_ms())
    attempt = Attempt(peer, task, None, StringIO())
    who.agents.append(Agent(attempt, task.grant, now, over_ms, session))


def _outcome(world: World, peer: Context, grant: str) -> Outcome:
    if world.chance("fails", grant, peer.name).hits(fails_permille):
        return Outcome(fault="it failed")
    if not world.quiet and world.chance("limit", grant, world.round).hits(limit_permille):
        now = peer.clock.wall_ms()
        resting.rest(peer, ENGINE, "usage limit", now + rounds_max * world.every_ms, "")
        world.totals["agents_at_limit"] += 1
        return Outcome(fault="usage limit", rest_ms=now)
    return Outcome(result=result_of(grant, peer.address))


def _settle(peer: Context, task: Task, outcome: Outcome) -> None:
    loop.settle(peer, task, outcome)
    if task.options.keeper:
        team.send_to(peer, [task.options.keeper])


def result_of(grant: str, worker: str) -> str:
    """What an agent hands in."""
    return f"{grant} by {worker}"
