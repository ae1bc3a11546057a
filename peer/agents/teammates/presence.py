"""Decide whether a member is alive, and whether an agent can take a turn now.

An agent ticks only when it has work, so its own idea of who is alive may be days old. Its host's
is used unless the agent has read a newer heartbeat. An agent on the reader's machine is read from
its database, because its heartbeat is a tick behind.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import cached_property
from typing import NamedTuple

from peer.agents.turns.limits import build_agent_status
from peer.bus.health import liveness
from peer.home.agent_facts import is_agent_home
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_home_peer
from soma_protocol.errors import SomaError
from soma_protocol.failure_detector import classify_liveness
from soma_protocol.peer_documents import AgentStatus

_UNSEEN = {"state": "unknown", "phi": 0.0, "last_seen_s": None, "lifecycle": "idle", "left": False}


class Presence(NamedTuple):
    """The present state of a member.

    Attributes:
        liveness: Its row of `liveness.build_liveness_table`.
        status: An agent's last known status, or None.
        state: As in `Teammate`, like `reason`.
        is_available: Whether it would get a question now, and as an agent could take a turn.
        announced_at: The time of the heartbeat with `status` by its own clock, or None if the
            status is first-hand.
        is_stale: Whether that heartbeat is old, even if only because this machine has slept.
    """

    liveness: Row
    status: AgentStatus | None
    state: str
    reason: str
    is_available: bool
    announced_at: int | None
    is_stale: bool


class Observer:
    """Judges the members by one state of a reader's home and its host's. Do not keep it long."""

    def __init__(self, reader: LocalPeer, host: LocalPeer) -> None:
        self._reader = reader
        self._host = host
        self._authorization = get_authorization(reader)
        self._known: dict[str, Presence] = {}

    @cached_property
    def _tables(self) -> dict[str, dict[str, Row]]:
        peers = {peer.name: peer for peer in (self._reader, self._host)}
        return {
            name: {
                row["name"]: row
                for row in liveness.build_liveness_table(peer, get_authorization(peer))
            }
            for name, peer in peers.items()
        }

    @property
    def machine(self) -> str:
        """The name of the reader's machine."""
        return self._authorization.get_host(self._reader.name) or self._reader.name

    def assess(self, name: str) -> Presence:
        """Return the presence of the member with a short name."""
        if name not in self._known:
            self._known[name] = self._assess(name)
        return self._known[name]

    def _choose_witness(self, name: str) -> LocalPeer:
        own, hosts = (peer.home.neighbours.all().get(name) for peer in (self._reader, self._host))
        return self._reader if hosts is None or (own and own.at > hosts.at) else self._host

    def _assess(self, name: str) -> Presence:
        witness = self._choose_witness(name)
        heartbeat = witness.home.neighbours.all().get(name)
        row = self._read_liveness(witness, name)
        status, announced_at, state = self._read_local_status(name), None, row["state"]
        is_alive, is_stale = state == "alive", False
        if status and state != "revoked" and not row["left"]:
            state, is_alive = "alive", True
        elif heartbeat:
            status = AgentStatus(**json.loads(heartbeat.agent)) if heartbeat.agent else None
            announced_at, now = heartbeat.at, read_clock(witness.clock)
            is_stale = liveness.is_stale(heartbeat, now)
            if state == "unknown" and not is_stale:
                # The age of a first heartbeat is unknown, but its author may well be there.
                measured = liveness.evaluate_liveness(witness, self._authorization, heartbeat, now)
                is_alive = measured == "alive"
        is_halted = self._authorization.get_halts_for(self._reader.full_address(name))
        if state not in (*liveness.UNRESPONSIVE_STATES, "revoked") and (
            is_halted or state == "halted"
        ):
            # An order may have been signed or lifted since the last tick.
            state, is_alive = "halted" if is_halted else "unknown", False
            row = row | {"state": state}
        is_paused = status is not None and status.state == "paused"
        state = status.state if status and state == "alive" else state
        reason = self._explain_state(name, state, status)
        is_available = is_alive and not is_paused
        return Presence(row, status, state, reason, is_available, announced_at, is_stale)

    def _read_liveness(self, witness: LocalPeer, name: str) -> Row:
        row = self._tables[witness.name].get(name) or _UNSEEN | {"name": name}
        if name == self.machine:
            return row | {"state": "alive", "last_seen_s": 0}
        host = self._authorization.get_host(name)
        if name in self._authorization.mailboxes:  # Only its agents show whether it runs.
            agents = self._authorization.list_agents()
            hosted = [each for each in agents if self._authorization.get_host(each) == name]
            rows = [self.assess(each).liveness for each in hosted]
            seen = [each for each in rows if each["last_seen_s"] is not None and not each["left"]]
            if latest := min(seen, key=lambda each: each["last_seen_s"], default=None):
                state = "alive" if latest["state"] == "halted" else latest["state"]
                return row | {"state": state, "last_seen_s": latest["last_seen_s"]}
        elif host and host not in self._authorization.mailboxes and row["state"] != "revoked":
            state = self.assess(host).liveness["state"]
            if state in liveness.UNRESPONSIVE_STATES and self._is_silent_with(host, row):
                return row | {"state": state}
        return row

    def _is_silent_with(self, host: str, row: Row) -> bool:
        """Return whether an agent has been silent for as long as its machine may be."""
        heartbeat = self._choose_witness(host).home.neighbours.all().get(host)
        if heartbeat is None or row["last_seen_s"] is None:
            return True
        intervals = heartbeat.next_tick_ms, heartbeat.mean_interval_ms
        return classify_liveness(row["last_seen_s"] * 1000, *intervals) != "alive"

    def _read_local_status(self, name: str) -> AgentStatus | None:
        if self._authorization.get_host(name) != self.machine:
            return None
        address = self._reader.full_address(name)
        with suppress(SomaError), open_home_peer(self._reader, address) as agent:
            return build_agent_status(agent) if agent and is_agent_home(agent.home) else None
        return None

    def _explain_state(self, name: str, state: str, status: AgentStatus | None) -> str:
        host = self._authorization.get_host(name)
        if status and state == status.state:
            return status.reason or ""
        if host and state in liveness.UNRESPONSIVE_STATES:
            return f"{host} has stopped writing its heartbeat"
        return f"{host} has not started it yet" if host and status is None else ""
