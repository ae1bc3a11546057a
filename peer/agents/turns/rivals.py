"""Store an agent's record of the other machines that may have run it since a takeover.

Such a machine is a *rival* until it has reported its stop, is revoked, or is confirmed off
(`peer.agents.connections.rivals`). The record travels with the agent's copies, so a rival outlasts
later takeovers and moves. All functions that write require a transaction.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from hashlib import sha256

from peer.agents.definition.config import Rule, load_agent_config
from peer.agents.definition.rules import hash_rule
from peer.home.storage import Home, state_keys
from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.messages import StoppedCall
from soma_protocol.records import record, replace


@record(kw_only=True)
class AwaitedStop:
    """A machine that has yet to report its stop, even if it is confirmed off.

    Attributes:
        term: The term that has replaced it. A report for an earlier one is about another stop.
        is_asked: Whether it has kept a rule from covering a call, so that the owner is asked.
        reminders: The digests of the reminders in the copy from which the agent has continued.
        rules: The digests of that copy's rules.
        replaced_at: The wall-clock time of the takeover, or of the confirmation that it is off.
            Each uses up the daily limits.
        calls_lost_until: The time of the last loss of calls before the takeover, or 0.
    """

    machine: wire.PeerName
    term: wire.Count
    is_asked: bool = False
    reminders: tuple[wire.ItemId, ...] = ()
    rules: tuple[wire.ItemId, ...] = ()
    replaced_at: wire.Millis = 0
    calls_lost_until: wire.Millis = 0


@record(kw_only=True)
class RivalCall:
    """A call that a machine has reported."""

    machine: wire.PeerName
    call: StoppedCall


@record(kw_only=True)
class ReportedStop:
    """A machine that has reported its stop since the agent's doubt last began."""

    machine: wire.PeerName
    has_worked: bool


@record(kw_only=True)
class Rivalry:
    """The reports that an agent awaits, and the newest `calls` and `inputs` of those that came."""

    awaited: tuple[AwaitedStop, ...] = ()
    reported: tuple[ReportedStop, ...] = ()
    calls: tuple[RivalCall, ...] = ()
    inputs: tuple[wire.ItemId, ...] = ()


def list_rivals(home: Home) -> list[str]:
    """Return the names of the other machines that may still run an agent."""
    return (home.state.get(state_keys.RIVAL_HOSTS) or "").split()


def save_rivals(home: Home, machines: Collection[str]) -> None:
    """Replace the result of `list_rivals`."""
    home.state.put(state_keys.RIVAL_HOSTS, " ".join(sorted(machines)) or None)


def load_rivalry(home: Home) -> Rivalry:
    """Return an agent's record. An invalid one, from a forged copy, lets no report count."""
    text = home.state.get(state_keys.RIVALRY)
    try:
        return wire.validate(Rivalry, text.encode(), "STANDBY-6") if text else Rivalry()
    except RuleError:
        return Rivalry()


def save_rivalry(home: Home, rivalry: Rivalry) -> None:
    """Store an agent's record."""
    home.state.put(state_keys.RIVALRY, json.dumps(wire.dump(rivalry)))


def add_rivals(home: Home, machines: Collection[str], term: int, now_ms: int) -> None:
    """Record the machines that may not know of a new term, before its doubt begins."""
    rivalry = load_rivalry(home)
    kept = [stop for stop in rivalry.awaited if stop.machine not in machines]
    rows = home.db.read("SELECT name, added_at FROM routine WHERE set_by = 'agent'")
    known = tuple(compute_reminder_digest(name, added_at) for name, added_at in rows)
    added = [
        AwaitedStop(
            machine=name,
            term=term,
            reminders=known,
            rules=tuple(index_rules(home)),
            replaced_at=now_ms,
            calls_lost_until=home.state.get(state_keys.CALLS_LOST_UNTIL),
        )
        for name in sorted(machines)
    ]
    save_rivalry(home, replace(rivalry, awaited=(*kept, *added)))
    save_rivals(home, {*list_rivals(home), *machines})


def compute_digest(*parts: str) -> str:
    """Return the name of a call or of an input in a report, which is the same on each machine."""
    return canonical.encode_base32(sha256(json.dumps(parts).encode()).digest()[:16])


def index_rules(home: Home) -> dict[str, tuple[str, str | Rule]]:
    """Return each rule of an agent with its connection's name, by its name in a report."""
    return {
        compute_digest("rule", connection.name, hash_rule(rule)): (connection.name, rule)
        for connection in load_agent_config(home).connections
        for rule in connection.allow
    }


def compute_reminder_digest(name: str, added_at: int) -> str:
    """Return the name of a reminder in a report. Two machines may use the same `name` for two."""
    return compute_digest("reminder", name, str(added_at))
