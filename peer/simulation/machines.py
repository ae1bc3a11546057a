"""Give an agent a host and a standby, whose homes are real directories (STANDBY-10).

Copies, takeovers and stepping down are the real code, which runs in the machines' ticks. This
module prepares the standby as `peer agent move --standby` would, observes the outcome of each tick,
and approves a takeover for the owner. The owner's own machine stays in memory, and is the third
machine that shows a standby that it is not the one cut off.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import replace as replace_fields
from pathlib import Path

from peer.agents import hosting, identities
from peer.agents.definition.config import AgentConfig
from peer.agents.moving.plan import find_movable_agent, plan_move
from peer.agents.peers import open_hosted_agent
from peer.agents.standby.approval import TakeoverApprovals
from peer.agents.standby.preparation import prepare_standby
from peer.agents.standby_record import find_standby
from peer.agents.turn import TurnFunction
from peer.home import keys
from peer.home.agent_facts import get_agent_directory
from peer.home.config.settings import SETTINGS_FILE
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import create_home, paths
from peer.membership.join import register_peer
from peer.service.tick.phases import run_tick
from peer.simulation.network import MACHINE_ROLE, SETTINGS, Node, SimulatedCluster, store_agent
from peer.simulation.results import SimulatedCall, SimulatedTakeover
from peer.simulation.scenario import START_MS
from peer.simulation.shares import MachineShare
from peer.simulation.stand_ins import DECISION_DELAY_MS
from peer.simulation.work import Place
from soma_protocol import limits
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import AGENT_ROLE_PREFIX
from soma_protocol.records import replace

MACHINE_INTERVAL_MS = 5 * 60_000  # The schedule that setting up a machine writes.
_SAFE = "it has a sandbox, and the standby could tell that it was not the one cut off"


class SimulatedMachine:
    """One of the two machines that can run an agent.

    Attributes:
        node: The machine's own peer.
        agent: The agent while the machine has it, even if the other one has taken over.
        share: Its view of the shared folder.
        place: The agent's latest stay on it.
    """

    def __init__(self, cluster: SimulatedCluster, name: str, home: Path) -> None:
        """Create the machine in a new `PEER_HOME`, and let it ask to join."""
        self.share = MachineShare(cluster.share)
        self.agent: Node | None = None
        self.place = Place("")
        entropy = cluster.create_entropy(name)
        identity = cluster.build_identity(name, "")
        folder = paths.get_identity_dir(str(home), "peers", identity.address, identity.network)
        paths.make_private_folder(folder)
        _write_settings(folder)
        signer = keys.store_key(folder, entropy.random_bytes(limits.seed_bytes))
        identity = replace(identity, key=signer.key)
        database = create_home(os.path.join(folder, paths.DATABASE_FILE), entropy.random_bytes)
        paths.save_identity(str(home), "peers", identity)
        register_peer(identity, database, self.share, signer, cluster.clock)
        self.peer = open_peer(
            folder, identity, clock=cluster.clock, entropy=entropy, home=database, share=self.share
        )
        self.node = cluster.nodes[name] = Node(self.peer, (MACHINE_ROLE,), machine=identity.address)

    def open_agent(self, name: str) -> LocalPeer | None:
        """Open an agent, or return None if the machine does not have it."""
        if not identities.has_agent(self.peer, name):
            return None
        agent = open_hosted_agent(self.peer, identities.get_agent_folder(self.peer, name))
        agent.next_tick_ms = self.peer.next_tick_ms
        return agent

    def tick(self) -> None:
        """Tick the machine's own peer, and record an outage of the folder as a real tick does."""
        problems, now_ms = self.peer.home.problems, self.peer.clock.wall_ms()
        try:
            run_tick(self.peer)
        except ShareError as error:
            with self.peer.home.transaction(durable=False):
                problems.record_outage(now_ms, str(error))
        else:
            with self.peer.home.transaction(durable=False):
                problems.resolve_all("outage", now_ms)

    def close(self) -> None:
        """Close the databases."""
        for node in filter(None, (self.agent, self.node)):
            node.peer.home.close()


def _write_settings(folder: str) -> None:
    lines = (f'{key} = "{value}"\n' for key, value in SETTINGS.items())
    paths.write_private(os.path.join(folder, SETTINGS_FILE), "".join(lines).encode())


class StandbyPair:
    """An agent with its two machines.

    Attributes:
        machines: Its first host and its first standby.
        host: The one that has taken over last, or else the first.
    """

    def __init__(
        self,
        cluster: SimulatedCluster,
        name: str,
        machine_names: Sequence[str],
        folder: Path,
        bind: Callable[[Path], TurnFunction],
    ) -> None:
        """Create and admit the machines, with their homes in a run's folder.

        `bind` returns the agent's function, given its directory on one machine.
        """
        self._bind = bind
        self._cluster = cluster
        self._name = name
        self._folder = folder
        self._takeovers: list[SimulatedTakeover] = []
        self._question = ("", 0)  # The open approval's ID, and the wall-clock time of its decision.
        self._approved_reason = ""
        self.machines = [
            SimulatedMachine(cluster, each, folder / f"{each}@{cluster.name}" / "home")
            for each in machine_names
        ]
        self.host = self.machines[0]
        cluster.admit([machine.node for machine in self.machines], {})

    def add_agent(self, config: AgentConfig) -> Node:
        """Create the agent on its host, which has ticked, and let it ask to join."""
        host = self.host.peer
        hosting.join_agent(host, self._name, lambda home: store_agent(home, config, host.clock))
        _write_settings(identities.get_agent_folder(host, self._name))
        agent = self.host.open_agent(self._name)
        assert agent is not None
        return self._start_agent(self.host, agent)

    def _start_agent(self, machine: SimulatedMachine, agent: LocalPeer) -> Node:
        roles = (AGENT_ROLE_PREFIX + machine.peer.name,)
        function = self._bind(Path(get_agent_directory(agent.home)))
        node = Node(agent, roles, function=function, machine=machine.peer.address)
        self.host = machine
        machine.place = Place(agent.address, machine.peer.name, len(self._takeovers))
        machine.agent = self._cluster.nodes[self._name] = node
        return node

    def prepare(self) -> None:
        """Prepare the standby, which has received a copy, and list its spare key."""
        standby = self.machines[1].peer
        directory = self._folder / standby.address / self._name
        member = find_movable_agent(standby, self._name)
        prepare_standby(standby, plan_move(standby, member, str(directory)))
        _write_settings(identities.get_agent_folder(standby, self._name))
        self._cluster.admit_spare(self._name, standby.name)

    def tick_machine(self, machine: SimulatedMachine) -> None:
        """Run a machine's tick, and follow a takeover or a step down that it has made."""
        if machine.agent is not None:
            machine.agent.peer.home.close()  # A step down deletes the database.
        is_approved = machine is not self.host and self._approve_takeover(machine)
        machine.tick()
        agent = machine.open_agent(self._name)
        if agent is not None and machine.agent is not None:
            machine.agent.peer = agent
        elif agent is not None:
            self._record_takeover(machine, is_approved=is_approved)
            self._start_agent(machine, agent)
        elif machine.agent is not None:
            machine.agent.due_ms = None  # This cancels its next tick.
            machine.agent = None
            last = self._takeovers[-1]
            self._takeovers[-1] = replace_fields(last, stepped_down_s=_read_time_s(machine.peer))
        elif not machine.share.is_cut_off:
            self._notice_question(machine)

    def _notice_question(self, machine: SimulatedMachine) -> None:
        approval = next(TakeoverApprovals(machine.peer).list_approvals(), None)
        approval_id = approval.id if approval else ""
        if approval_id != self._question[0]:
            self._question = (approval_id, machine.peer.clock.wall_ms() + DECISION_DELAY_MS)

    def _approve_takeover(self, machine: SimulatedMachine) -> bool:
        """Approve a takeover whose question has waited long enough, and return whether one has."""
        approval_id, due_ms = self._question
        if not approval_id or machine.peer.clock.wall_ms() < due_ms or machine.share.is_cut_off:
            return False
        kind = TakeoverApprovals(machine.peer)
        standby = find_standby(machine.peer, self._name)
        approval = next((each for each in kind.list_approvals() if each.id == approval_id), None)
        if approval is None or standby is None:
            return False
        self._approved_reason = standby.reason
        kind.decide(replace(approval, state="approved"))
        return True

    def _record_takeover(self, machine: SimulatedMachine, *, is_approved: bool) -> None:
        peer, old_host = machine.peer, self.host.peer.name
        deaths = peer.home.problems.list_open("dead_peer")
        dead_ms = min(
            (death.since_ms for death in deaths if death.subject in (old_host, self._name)),
            default=peer.clock.wall_ms(),
        )
        takeover = SimulatedTakeover(
            agent=peer.full_address(self._name),
            time_s=_read_time_s(peer),
            old_host=old_host,
            new_host=peer.name,
            declared_dead_s=(dead_ms - START_MS) // 1000,
            is_asked=is_approved,
            reason=self._approved_reason if is_approved else _SAFE,
        )
        self._takeovers.append(takeover)
        self._question = ("", 0)

    def list_takeovers(self, held_calls: Sequence[SimulatedCall]) -> list[SimulatedTakeover]:
        """Return the takeovers, each with those of some calls that were held until the next."""
        ends_s = [*(each.time_s for each in self._takeovers[1:]), float("inf")]
        return [
            replace_fields(
                takeover,
                held_calls=[
                    call
                    for call in held_calls
                    if (call.agent, call.machine) == (takeover.agent, takeover.new_host)
                    if takeover.time_s <= call.time_s < end_s
                ],
            )
            for takeover, end_s in zip(self._takeovers, ends_s, strict=False)
        ]


def _read_time_s(peer: LocalPeer) -> int:
    return (peer.clock.wall_ms() - START_MS) // 1000
