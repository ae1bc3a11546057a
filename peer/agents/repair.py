"""Repair a machine together with its agents, whose work so far is then in doubt (CALL-12).

The agents come first, because a repaired machine ticks them again. Each one's doubt is committed
before its repair, which may end a pause.
"""

from __future__ import annotations

import json
import os
from contextlib import closing, suppress
from functools import partial

from peer.agents.connections.doubt import begin_doubt
from peer.agents.connections.kept_servers import stop_kept_servers
from peer.agents.hosting import restore_definition
from peer.agents.replication.machines import list_other_machines
from peer.home.agent_facts import find_host_folder, is_agent_home, list_agent_folders
from peer.home.clock import Clock, Entropy
from peer.home.local_peer import open_peer
from peer.home.storage import Home, open_home_in
from peer.home.storage.paths import Identity, read_identity
from peer.membership.repair import RepairResult, repair_home
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import HomeError, SomaError
from soma_protocol.records import record


@record
class PeerRepair:
    """The repair of one peer.

    Attributes:
        name: The peer's name.
        result: The outcome for its database, or None if its identity cannot be read.
        is_agent: Whether it is an agent.
        is_complete: False for an agent that still cannot take turns.
    """

    name: str
    result: RepairResult | None
    is_agent: bool
    is_complete: bool


def repair_peer(
    folder: str, identity: Identity, clock: Clock, entropy: Entropy
) -> list[PeerRepair]:
    """Repair an agent, or a machine and its agents, and return that peer's outcome first.

    Args:
        folder: The peer's identity directory.
        identity: Its identity.
        clock: The source of time.
        entropy: The source of the new epochs.

    Raises:
        HomeError: A tick is running, or a directory cannot be used now. Repeating it is safe.
    """
    host_folder = find_host_folder(folder)
    results: dict[str, RepairResult | None] = {}
    for agent_folder in [folder] if host_folder else list_agent_folders(folder):
        try:
            agent = read_identity(agent_folder)
        except HomeError:
            results[agent_folder] = None
            continue
        stop_kept_servers(agent_folder)  # Their keepers have the database open.
        prepare = partial(_doubt_past_work, clock)
        results[agent_folder] = repair_home(agent_folder, agent, clock, entropy, prepare)
    repairs = []
    if host_folder is None:
        result = repair_home(folder, identity, clock, entropy)
        repairs.append(PeerRepair(identity.name, result, False, True))
    for agent_folder, outcome in results.items():
        is_complete = bool(outcome) and _ensure_definition(
            host_folder or folder, agent_folder, clock
        )
        name = os.path.basename(agent_folder).partition(".")[0]
        repairs.append(PeerRepair(name, outcome, True, is_complete))
    return repairs


def _doubt_past_work(clock: Clock, home: Home) -> None:
    with home.transaction():
        begin_doubt(home, clock.wall_ms())
        # A new turn with the number of a lost one would get the recorded results of that one.
        home.db.write(
            "INSERT OR IGNORE INTO turn (id, journal_id, started_at, ended_at, depth, causes,"
            " after_row_id, is_continuation, outcome, is_postponed, error)"
            " SELECT id, id, ?1, ?1, 1, ?2, 0, 0, 'failed', 1, 'its record was lost' FROM"
            " (SELECT max(id) AS id FROM (SELECT turn_id AS id FROM call UNION"
            " SELECT last_turn_id FROM journal_entry UNION SELECT journal_id FROM turn_cause))"
            " WHERE id > (SELECT coalesce(max(id), 0) FROM turn)",
            clock.wall_ms(),
            json.dumps([{"kind": "lost", "id": "", "text": "unknown"}]),
        )


def _ensure_definition(host_folder: str, folder: str, clock: Clock) -> bool:
    """Restore an agent's definition if its database has lost that, and return whether it has one.

    With other machines, the owner must choose, because a running agent replaces its copies there.
    """
    with closing(open_home_in(folder)) as home:
        if is_agent_home(home):
            return True
        with suppress(SomaError):
            host = open_peer(host_folder, read_identity(host_folder), clock=clock)
            with closing(host.home):
                refresh_documents(host)
                if get_authorization(host).member and not list_other_machines(host):
                    restore_definition(host, home)
        return is_agent_home(home)
