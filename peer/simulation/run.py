"""Run a scenario: decide which peer acts next, and let it run the real tick and turn.

Time jumps from one event to the next, and a turn takes no time. A peer ticks when a file arrives in
its inbox, when a turn or a deadline is due, when its cluster has published an item that concerns
it, and otherwise once per heartbeat interval. It reads the other publications, such as insights,
at its next tick, which always precedes its next turn. A bridge ticks after every publication.
The machines of an agent with a standby, and their owner's, tick as often as real ones.

The seed determines the keys, the order of simultaneous ticks and the `random` module of each turn.
"""

from __future__ import annotations

import gc
import heapq
import json
import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, cast

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.directory import CHECKLIST_FILE
from peer.agents.oversight.goals import renew_goals
from peer.agents.routines.store import RoutineStore
from peer.agents.runner.lifecycle import may_begin_turn
from peer.agents.turn import PeerFactory, Turn, TurnFunction, run_turn_in_process
from peer.agents.turns.store import TurnStore
from peer.bus.mail.send import build_message_body, send_items
from peer.home.caller import AGENT_MARKERS
from peer.home.clock import seed_random_module
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.knowledge.gossip.selection import AWAITING_REPORT
from peer.knowledge.questions.history import is_assigned_here
from peer.knowledge.storage.gossip import GossipStore
from peer.platform.programs import find_program
from peer.platform.temporary import SANDBOX_ROOT, open_temporary_directory
from peer.service.tick.phases import run_tick
from peer.service.tick.question_schedule import get_follow_up_ms
from peer.simulation.definitions import DefinitionReader, SimulatedDefinition
from peer.simulation.engines import EngineAccess, EngineRunner
from peer.simulation.expectations import ExpectationChecker
from peer.simulation.functions import (
    bind_function,
    copy_workspace,
    format_traceback,
    hide_folder,
    install_function,
)
from peer.simulation.layout import Layout, build_layout, name_bridge
from peer.simulation.load import LoadMeter
from peer.simulation.machines import MACHINE_INTERVAL_MS, SimulatedMachine, StandbyPair
from peer.simulation.mailboxes import Delivery, plan_deliveries
from peer.simulation.network import MACHINE_ROLE, HomePool, Node, SimulatedClock, SimulatedCluster
from peer.simulation.outlets import approve_outlets
from peer.simulation.recorder import Recorder
from peer.simulation.results import SimulatedFault, SimulatedTurn, SimulationResult
from peer.simulation.rng import SeededRng
from peer.simulation.scenario import (
    OWNER,
    START_MS,
    AgentGroup,
    Fault,
    OwnerMessage,
    Scenario,
    parse_time_ms,
)
from peer.simulation.scenario_file import locate_errors, open_scenario
from peer.simulation.stand_ins import SimulatedServices
from peer.simulation.work import Place, WorkRecorder
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits, records
from soma_protocol.cache import enable_cache
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.governance.documents import AGENT_ROLE_PREFIX, LINK_ROLE_PREFIX, OWNER_ROLE
from soma_protocol.page import ALL

DELIVERY_MS = 1_000  # From a write to the tick that it causes.
BRIDGE_DELAY_MS = 60_000  # A bridge collects the publications of this time in one tick.
SAMPLES = 14  # Of reputations and loads, at equal intervals.
MIN_CACHE_ENTRIES = 4_000
GC_THRESHOLD = 50_000  # Allocations between garbage collections.
CACHE_ENTRIES_PER_PEER = 10  # A heartbeat alone needs three: signature, parsed form, digest.
# A publication of these kinds never starts a turn, and needs no prompt reaction.
_PASSIVE_KINDS = frozenset(("insight", "endorsement", "dispute", "relay"))
_SCRIPTED_RANK = -1  # The scenario's events precede the ticks of the same time.

ProgressCallback = Callable[[float, int], None]


def run_scenario(
    scenario: Scenario | str | os.PathLike[str],
    make_peer: PeerFactory,
    seed: int,
    on_progress: ProgressCallback | None,
    access: EngineAccess | None = None,
) -> SimulationResult:
    """Run a scenario as `peer.simulate` describes.

    `make_peer` returns each `Turn.peer`. Engines run only with an `access`.
    """
    parent = SANDBOX_ROOT if access else None
    with _isolate_process(seed, parent) as folder, open_scenario(scenario) as opened:
        layout = build_layout(opened)
        if layout.machines and not find_program("git"):
            raise UsageError("a standby needs git to copy its agent's files", "install git")
        agent_count = sum(len(group.list_names()) for _, group in layout.groups)
        with (
            speed_up_peers(min(agent_count, limits.members_max)),  # Clusters tick one by one.
            closing(_Simulation(opened, layout, make_peer, seed, folder)) as simulation,
        ):
            simulation.set_up(access)
            try:
                return simulation.run(on_progress or (lambda fraction, turns: None))
            except KeyboardInterrupt:
                simulation.announce_interruption()
                raise


@contextmanager
def speed_up_peers(peer_count: int) -> Iterator[None]:
    """Share verification results between simulated peers, and collect garbage rarely.

    All peers see the same bytes, and a simulation retains most of the objects that it creates.
    """
    thresholds = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD, *thresholds[1:])
    try:
        with enable_cache(max(MIN_CACHE_ENTRIES, CACHE_ENTRIES_PER_PEER * peer_count)):
            yield
    finally:
        gc.set_threshold(*thresholds)


@contextmanager
def _isolate_process(seed: int, parent: str | None) -> Iterator[str]:
    """Yield a temporary directory, and hide the user's home and the caller's session from peers."""
    environment = dict(os.environ)
    with open_temporary_directory("peer-simulate-", parent) as folder:
        try:
            for name in environment:
                if name.startswith("PEER_") or name in AGENT_MARKERS:
                    del os.environ[name]
            os.environ["PEER_HOME"] = os.path.join(folder, "home")
            with seed_random_module(seed):
                yield os.path.realpath(folder)
        finally:
            os.environ.clear()
            os.environ.update(environment)


class _Simulation:
    """The clusters and the pending events of one run."""

    def __init__(
        self, scenario: Scenario, layout: Layout, make_peer: PeerFactory, seed: int, folder: str
    ) -> None:
        self._make_peer = make_peer
        self._scenario = scenario
        self._layout = layout
        self._seed = seed
        self._folder = folder
        self._now_ms = 0
        self._end_ms = parse_time_ms(scenario.duration)
        self._heartbeat_ms = parse_time_ms(scenario.heartbeat)
        self._order = SeededRng(seed, "order")
        self._positions = {name: index for index, name in enumerate(layout.clusters)}
        self._events: list[tuple[int, int, int, Callable[[], object]]] = []
        self._event_numbers = count()
        self._clusters: dict[str, SimulatedCluster] = {}
        self._outages: Counter[str] = Counter()  # Active faults, by address or by cluster.
        self._homes = HomePool(Path(folder, "homes"))
        self._recorder = Recorder()
        self._work = WorkRecorder(self._recorder.messages, has_requests=bool(scenario.expectations))
        self._meter = LoadMeter({name: layout.compute_level(name) for name in layout.clusters})
        self._askers: set[str] = set()  # The addresses of the peers that have asked everyone.
        self._omissions = [*layout.omissions]
        self._turns: list[SimulatedTurn] = []
        self._services: dict[str, SimulatedServices] = {}  # By the address of their agent.
        self._engines: EngineRunner | None = None
        self._pairs: dict[str, StandbyPair] = {}  # By the address of their agent.
        self._machines: dict[str, tuple[StandbyPair, SimulatedMachine]] = {}  # By address.
        self._cuts: Counter[str] = Counter()  # Active faults with `cut_off`, by machine.

    def set_up(self, access: EngineAccess | None) -> None:
        """Create the clusters and links, schedule the events, and announce what may be spent."""
        scenario = self._scenario
        self._create_clusters()
        host = next(iter(self._clusters.values())).nodes[OWNER]
        self._homes.load(host)
        if access is not None:
            self._engines = EngineRunner(access, host.peer, Path(self._folder, "engines"))
        reader = DefinitionReader(scenario, host.peer, Path(self._folder, "trials"), self._engines)
        configs: dict[str, AgentConfig] = {}
        for location, group in self._layout.groups:
            definition = reader.read(location, group)
            if self._engines and definition.runs_engine:
                self._engines.add_agent(f"{group.name}@{group.cluster}", definition.config)
            configs |= {f"{name}@{group.cluster}": definition.config for name in group.list_names()}
            self._schedule(parse_time_ms(group.joins), partial(self._join, group, definition))
        self._schedule(0, self._set_goals)
        reader.check_stand_ins()
        self._omissions += reader.omissions
        for fault in scenario.faults:
            apply = partial(self._apply_fault, fault, [])
            self._schedule(parse_time_ms(fault.at), partial(apply, 1))
            if fault.until:
                self._schedule(parse_time_ms(fault.until), partial(apply, -1))
        for message in scenario.messages:
            self._schedule(parse_time_ms(message.at), partial(self._send, message))
        self._set_up_checks(configs)
        for number in range(1, SAMPLES):
            self._schedule(self._end_ms * number // SAMPLES, self._sample)
        if self._engines:
            self._engines.announce()

    def _create_clusters(self) -> None:
        """Create each cluster with its owner and its bridges."""
        clock = SimulatedClock(lambda: self._now_ms)
        for name, index in self._layout.clusters.items():
            entry = self._scenario.clusters[index].model_copy(update={"name": name})
            with locate_errors("clusters", index):
                cluster = self._clusters[entry.name] = SimulatedCluster(entry, clock, self._seed)
            cluster.share.on_write = partial(self._notice_write, cluster)
            owner = cluster.add_node(OWNER)
            if any(address.endswith(f"@{name}") for address in self._layout.machines):
                owner.roles = (OWNER_ROLE, MACHINE_ROLE)
            owner.peer.load_simulated_agent = partial(self._load_agent, cluster)
            self._homes.load(owner)
        for first, second in self._layout.links.values():
            near, far = (
                self._clusters[local].add_node(name_bridge(remote), LINK_ROLE_PREFIX + remote)
                for local, remote in ((first, second), (second, first))
            )
            near.partner, far.partner = far, near
            near.peer.linked[second], far.peer.linked[first] = far.peer, near.peer
            self._homes.load(near)
        for cluster in self._clusters.values():
            nodes = [*cluster.nodes.values()]
            linked = [name for node in nodes for name in node.peer.linked]
            cluster.admit(nodes, {name: self._clusters[name].root for name in linked})
            self._start(nodes)

    def _set_up_checks(self, configs: dict[str, AgentConfig]) -> None:
        """Schedule the mails and prepare the expectations, given the configurations by address."""
        scenario, layout = self._scenario, self._layout
        deliveries = plan_deliveries(scenario, layout, configs)
        for delivery in deliveries:
            self._schedule(parse_time_ms(delivery.mail.at), partial(self._deliver, delivery))
        self._checker = ExpectationChecker(scenario, layout, configs, deliveries, self._work)
        for time_ms in self._checker.list_milestones_ms():
            self._schedule(time_ms, partial(self._checker.reach, time_ms))

    def run(self, on_progress: ProgressCallback) -> SimulationResult:
        """Run the events before the end in order, and return the result."""
        stop_reason = ""
        while self._events and self._events[0][0] < self._end_ms and not stop_reason:
            self._now_ms, _, _, action = heapq.heappop(self._events)
            action()
            on_progress(self._now_ms / self._end_ms, len(self._turns))
            stop_reason = self._engines.stop_reason if self._engines else ""
        self._now_ms = self._now_ms if stop_reason else self._end_ms
        self._sample()
        on_progress(self._now_ms / self._end_ms, len(self._turns))
        faults = sorted(
            {fault for services in self._services.values() for fault in services.faults}
        )
        held_calls = [each.entry for each in self._work.calls.values() if each.is_held_by_takeover]
        takeovers = (
            each for pair in self._pairs.values() for each in pair.list_takeovers(held_calls)
        )
        return SimulationResult(
            seed=self._seed,
            duration_s=self._end_ms // 1000,
            clusters=[*self._clusters],
            agents=[
                f"{name}@{group.cluster}"
                for _, group in self._layout.groups
                for name in group.list_names()
            ],
            faults=[
                SimulatedFault(
                    fault.describe(),
                    parse_time_ms(fault.at) // 1000,
                    min(parse_time_ms(fault.until or self._scenario.duration), self._end_ms)
                    // 1000,
                )
                for fault in self._scenario.faults
            ],
            turns=self._turns,
            messages=[*self._recorder.messages.values()],
            insights=[*self._recorder.insights.values()],
            reputations=self._recorder.list_reputations(),
            omissions=[*self._omissions, *faults],
            levels=self._meter.list_levels(),
            costs=self._engines.list_costs() if self._engines else (),
            stopped_at_s=self._now_ms // 1000 if stop_reason else None,
            stop_reason=hide_folder(stop_reason, self._folder),
            calls=[recorded.entry for recorded in self._work.calls.values()],
            expectations=self._checker.check_all(self._folder, faults),
            standbys=[*self._layout.machines],
            takeovers=sorted(takeovers, key=lambda takeover: takeover.time_s),
        )

    def announce_interruption(self) -> None:
        """Tell the user the cost of any engines so far, because there will be no report."""
        if self._engines:
            self._engines.announce_usage()

    def close(self) -> None:
        """Free the homes of all peers."""
        self._homes.close()
        for _, machine in self._machines.values():
            machine.close()
        if self._engines:
            self._engines.close()

    # ---------------------------------------------------------------------------- scripted events

    def _schedule(
        self, at_ms: int, action: Callable[[], object], rank: int = _SCRIPTED_RANK
    ) -> None:
        heapq.heappush(self._events, (at_ms, rank, next(self._event_numbers), action))

    def _start(self, nodes: Sequence[Node]) -> None:
        """Run the first tick of new members, so that their teammates can know of them."""
        for node in nodes:
            self._homes.load(node)
            node.peer.next_tick_ms = self._get_interval_ms(node)
            with self._meter.measure_tick(node):
                run_tick(node.peer, tick_linked=None)
            self._wake(node, 0 if node.peer.linked else None)

    def _join(self, group: AgentGroup, definition: SimulatedDefinition) -> None:
        cluster = self._clusters[group.cluster]
        cluster.share.gone = False  # Faults affect the agents, and not the scenario's script.
        nodes = []
        for name in group.list_names():
            directory = Path(self._folder, f"{name}@{group.cluster}")
            source, db = definition.config.directory, None
            if self._engines and definition.runs_engine:
                copy_workspace(Path(source), directory)
                function = cast(TurnFunction, definition.function)
                db = self._engines.create_database(directory.name)
            else:
                install_function(definition.function, directory, source)
                function = bind_function(definition.function, directory, source)
            if group.checklist:
                (directory / CHECKLIST_FILE).write_text(group.checklist, encoding="utf-8")
            config = records.replace(definition.config, directory=str(directory))
            config = records.replace(config, confirmed_runner=config.runner)
            if group.standby:
                bind = partial(bind_function, definition.function, source=source)
                nodes.append(self._add_machines(cluster, name, bind).add_agent(config))
            else:
                role = AGENT_ROLE_PREFIX + OWNER
                nodes.append(cluster.add_node(name, role, config=config, db=db))
                nodes[-1].function = function
            if config.connections:
                self._services[nodes[-1].peer.address] = definition.services.bind(nodes[-1].peer)
            self._homes.load(nodes[-1])
        cluster.admit(nodes, {})
        self._start([*nodes, cluster.nodes[OWNER]])
        if group.standby:
            pair = self._pairs[nodes[0].peer.address]
            machines = [machine.node for machine in pair.machines]
            self._start(machines)
            pair.prepare()
            self._start([*machines, *nodes])
        cluster.share.gone = bool(self._outages[cluster.name])

    def _add_machines(
        self, cluster: SimulatedCluster, name: str, bind: Callable[[Path], TurnFunction]
    ) -> StandbyPair:
        address = f"{name}@{cluster.name}"
        names = self._layout.machines[address]
        pair = self._pairs[address] = StandbyPair(cluster, name, names, Path(self._folder), bind)
        self._machines |= {machine.peer.address: (pair, machine) for machine in pair.machines}
        self._start([machine.node for machine in pair.machines])
        return pair

    def _load_agent(self, cluster: SimulatedCluster, name: str) -> LocalPeer:
        """Let an owner read an agent, as a real machine reads its database or its copy."""
        self._homes.load(cluster.nodes[OWNER])  # It is in use, so it must not be suspended.
        self._homes.load(cluster.nodes[name])
        return cluster.nodes[name].peer

    def _set_goals(self) -> None:
        """Let the goals count as new once the first agents have joined."""
        for cluster in self._clusters.values():
            owner = cluster.nodes[OWNER]
            self._homes.load(owner)
            if get_authorization(owner.peer).policy.goals:
                with owner.peer.home.transaction():
                    renew_goals(owner.peer)
                self._wake(owner, 0)

    def _send(self, message: OwnerMessage) -> None:
        body = build_message_body(message.kind, message.text)
        for group, address in self._layout.find_agents(message.to):
            owner = self._clusters[group.cluster].nodes[OWNER]
            self._homes.load(owner)
            sent = send_items(owner.peer, [owner.peer.short_name(address)], [body])
            self._checker.record_message(message, address, sent.ids[0], self._now_ms // 1000)
            self._notice_items(owner)
        if message.every:
            self._schedule(
                self._now_ms + parse_time_ms(message.every), partial(self._send, message)
            )

    def _deliver(self, delivery: Delivery) -> None:
        self._services[delivery.agent].mailboxes[delivery.connection.name].deliver(delivery)
        name, _, cluster = delivery.agent.partition("@")
        pair = self._pairs.get(delivery.agent)
        nodes = [each.agent for each in pair.machines] if pair else []
        for node in filter(None, nodes or [self._clusters[cluster].nodes[name]]):
            self._wake(node, DELIVERY_MS)

    def _apply_fault(self, fault: Fault, targets: list[str], change: int) -> None:
        """Begin a fault if `change` is 1, or end it if that is -1. Faults may overlap.

        Its beginning fills `targets`, because an agent may have another host by its end.
        """
        targets += self._find_targets(fault) if change > 0 else ()
        (self._cuts if fault.cut_off else self._outages).update(dict.fromkeys(targets, change))
        for target in targets:
            name, _, cluster_name = target.rpartition("@")
            cluster = self._clusters[cluster_name]
            cluster.share.gone = bool(self._outages[cluster.name])
            if target in self._machines:
                self._machines[target][1].share.set_cut_off(is_cut_off=bool(self._cuts[target]))
            for node in cluster.nodes.values() if change < 0 else ():
                if name in ("", node.peer.name) or fault.cut_off:
                    self._wake(node, 0)

    def _find_targets(self, fault: Fault) -> list[str]:
        if fault.link:
            first, second = fault.link
            return [f"{name_bridge(second)}@{first}", f"{name_bridge(first)}@{second}"]
        if not fault.agent:
            return [fault.folder]
        return [
            self._pairs[address].host.peer.address if group.standby else address
            for group, address in self._layout.find_agents(fault.agent)
        ]

    def _sample(self) -> None:
        for cluster in self._clusters.values():
            owner = cluster.nodes[OWNER]
            self._homes.load(owner)
            with self._meter.measure_tick(owner):
                self._tick(owner)
            self._recorder.sample_reputations(owner.peer, self._now_ms // 1000)
        self._meter.sample(self._now_ms // 1000)

    # ---------------------------------------------------------------------------- ticks and turns

    def _wake(self, node: Node, delay_ms: int | None) -> None:
        """Have a peer tick within a delay, or with None at the next time that it needs to."""
        at_ms = self._find_next_tick_ms(node) if delay_ms is None else self._now_ms + delay_ms
        if node.due_ms is None or at_ms < node.due_ms:
            node.due_ms = at_ms
            # A cluster's peers tick together, so that they can share the cache of verified files.
            position = self._positions[node.peer.identity.cluster]
            rank = (position << 32) + self._order.randrange(1 << 32)
            self._schedule(at_ms, partial(self._run_if_due, node), rank)

    def _get_interval_ms(self, node: Node) -> int:
        if node.machine or MACHINE_ROLE in node.roles:
            return min(self._heartbeat_ms, MACHINE_INTERVAL_MS)
        return self._heartbeat_ms

    def _find_next_tick_ms(self, node: Node) -> int:
        peer = node.peer
        wall_times_ms = [get_follow_up_ms(peer)]
        if peer.linked and (due_ms := peer.home[GossipStore].get_next_due_ms(AWAITING_REPORT)):
            wall_times_ms.append(peer.clock.wall_ms() + due_ms - peer.age_ms)
        if node.function is not None:
            if may_begin_turn(peer) and not self._outages[peer.identity.cluster]:
                return self._now_ms + DELIVERY_MS
            wall_times_ms += [routine.next_at for routine in peer.home[RoutineStore].list_all()]
            wall_times_ms += [cause.due_at for cause in peer.home[TurnStore].list_causes("pending")]
        if services := self._services.get(peer.address):
            wall_times_ms += services.list_decision_times(peer).values()
        idle_ms = self._now_ms + self._get_interval_ms(node)
        times_ms = [wall_ms - START_MS for wall_ms in wall_times_ms]
        return min([idle_ms, *(time_ms for time_ms in times_ms if time_ms > self._now_ms)])

    def _notice_write(self, cluster: SimulatedCluster, path: str) -> None:
        match path.split("/"):
            case ["peers", name, "inbox", *_] if name in cluster.nodes:
                self._wake(cluster.nodes[name], DELIVERY_MS)

    def _notice_items(self, node: Node) -> None:
        """Record a peer's new items, and wake the peers that react to its publications."""
        time_s = self._now_ms // 1000
        published = self._recorder.record_sent(node.peer, time_s)
        if node.peer.linked:
            self._recorder.record_arrivals(node.peer, time_s)
        if not published:
            return
        readers = {name for kind, data in published for name in self._list_readers(kind, data)}
        may_be_late_match = all(kind == "relay" for kind, _ in published)
        for other in self._clusters[node.peer.identity.cluster].nodes.values():
            if not readers.isdisjoint((ALL, other.peer.name, other.peer.address)):
                self._wake(other, DELIVERY_MS)
            elif (other.peer.linked and other is not node) or (
                may_be_late_match and other.peer.address in self._askers
            ):
                self._wake(other, BRIDGE_DELAY_MS)

    def _list_readers(self, kind: str, data: bytes) -> list[str]:
        """Return the peers that must react to a publication at once, or `ALL`."""
        if kind not in ("question", "research"):
            return [] if kind in _PASSIVE_KINDS else [ALL]
        fields = canonical.decode(data)
        body = fields.get("body", {})
        if kind == "question":
            self._askers.add(fields["author"])
            return [fields["author"], *body.get("preferred_peers", ())]
        question = self._recorder.messages.get(fields.get("thread", ""))
        return [body.get("peer") or (question.sender if question else ALL)]

    def _run_if_due(self, node: Node) -> None:
        if node.due_ms != self._now_ms:
            return  # An earlier tick has taken the place of this one.
        node.due_ms = None
        if self._outages[node.machine or node.peer.address]:
            return  # The end of the fault wakes it.
        if node.kind == "machine":
            self._run_machine(*self._machines[node.machine])
            return
        self._homes.load(node)
        place = self._locate(node)
        if services := self._services.get(node.peer.address):
            services.poll_mailboxes(node.peer)
            if not self._cuts[node.machine]:  # Its questions do not reach the owner.
                is_made = partial(self._work.is_made_elsewhere, node.peer, place)
                services.decide_calls(node.peer, is_made)
            services.send_calls(node.peer)
        with self._meter.measure_tick(node, node.partner):
            if self._tick(node) and node.function is not None:
                self._take_turn(node, node.function)
        if services:
            services.poll_mailboxes(node.peer)  # The turn may have made room for waiting mails.
        if node.kind == "agent":
            self._work.observe(node.peer, place, services.take_reads() if services else None)
            if approve_outlets(node.peer):
                self._wake(node, DELIVERY_MS)
        self._wake(node, None)

    def _locate(self, node: Node) -> Place:
        return self._machines[node.machine][1].place if node.machine else Place(node.peer.address)

    def _run_machine(self, pair: StandbyPair, machine: SimulatedMachine) -> None:
        """Tick a machine, and then its agent, as its scheduled job does."""
        had_agent = machine.agent is not None
        with self._meter.measure_tick(machine.node):
            pair.tick_machine(machine)
        if machine.agent is not None:
            self._wake(machine.agent, 0)
        elif had_agent:
            self._work.withdraw_calls(machine.place)
        if machine.agent is not None and not had_agent:
            # Real teammates would read the term within minutes, and send their messages again.
            cluster = self._clusters[machine.peer.identity.cluster]
            for delay_ms in (DELIVERY_MS, MACHINE_INTERVAL_MS + DELIVERY_MS):
                self._schedule(self._now_ms + delay_ms, partial(self._wake_all, cluster))
        for other in pair.machines if machine is pair.host else ():
            if other is not machine:  # A real service reads a heartbeat soon after it is written.
                self._wake(other.node, DELIVERY_MS)
        self._wake(machine.node, None)

    def _wake_all(self, cluster: SimulatedCluster) -> None:
        for node in cluster.nodes.values():
            self._wake(node, 0)

    def _tick(self, node: Node) -> bool:
        """Tick a peer, with the other identity of a bridge. Return whether its folder worked."""
        has_ticked = False
        with suppress(ShareError):
            run_tick(node.peer)
            has_ticked = True
        self._notice_items(node)
        if node.partner is not None:
            self._notice_items(node.partner)
        return has_ticked

    def _take_turn(self, node: Node, function: TurnFunction) -> None:
        """Run an agent's turn if one is due."""
        agent = node.peer
        tracebacks = []

        def call(turn: Turn[Any]) -> str | None:
            try:
                with seed_random_module(f"{self._seed} {agent.address} {self._now_ms}"):
                    return function(turn)
            except (Exception, SystemExit) as error:
                tracebacks.append(format_traceback(error, self._folder))
                raise

        if not may_begin_turn(agent):
            return
        services = self._services.get(agent.address)
        opener = partial(services.open_transport, agent) if services else None
        if self._engines and self._engines.has_agent(agent.address):
            turn = self._engines.run_turn(agent, services)
        else:
            turn = run_turn_in_process(agent, call, self._make_peer, opener)
        if turn is None:
            return
        causes = json.loads(turn.causes)
        self._turns.append(
            SimulatedTurn(
                agent=agent.address,
                time_s=self._now_ms // 1000,
                causes=[cause["kind"] for cause in causes],
                outcome="done" if turn.outcome == "done" else "failed",
                summary=hide_folder(turn.summary, self._folder),
                error=hide_folder(turn.error, self._folder),
                traceback="".join(tracebacks),
                machine=self._locate(node).machine,
            )
        )
        if node.machine:  # A real turn ends with a snapshot, and with a tick that copies it.
            with agent.home.transaction(durable=False):
                agent.home.state.delete(state_keys.COPY_SCANNED_AT)
            self._wake(node, DELIVERY_MS)
        if agent.home.state.list_suffixes(state_keys.WATCHER) or any(
            cause["kind"] == "linked" or is_assigned_here(agent, cause["id"]) for cause in causes
        ):
            self._wake(node, DELIVERY_MS)  # Its tick sends the outcome to the asker.
        self._notice_items(node)
