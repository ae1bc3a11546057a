"""Create an agent from its copy, under a new key or its spare one.

The files are written first. The database is then filled in one transaction, before the identity
directory counts as a peer, so a kill leaves either the whole agent or none. A spare key signs its
term just before that moment, so that an earlier failure leaves the agent with its host.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial

from peer.agents import hosting, identities
from peer.agents.connections.doubt import begin_doubt
from peer.agents.connections.rules import build_rule_approval
from peer.agents.connections.states import ABSENT, save_call
from peer.agents.connections.store import CallStore
from peer.agents.definition.config import Routine, save_agent_config
from peer.agents.definition.directory import DEFINITION_FILE, write_definition
from peer.agents.definition.editing import keep_spare_definition, set_rule
from peer.agents.moving import files
from peer.agents.moving.plan import MovePlan, find_movable_agent, is_restored, plan_move
from peer.agents.peers import find_owner
from peer.agents.replication.copies import COPIES_LOCK, restore_rows
from peer.agents.routines.folders import list_folder
from peer.agents.routines.runs import list_open_runs
from peer.agents.routines.store import RoutineStore
from peer.agents.runner.launcher import end_dead_turn
from peer.agents.standby_record import Standby, find_live_standby, save_standby
from peer.agents.turns.limits import pause_agent
from peer.agents.turns.rivals import add_rivals, list_rivals, save_rivals
from peer.agents.turns.states import apply_event
from peer.agents.turns.store import TurnStore
from peer.bus.delivery.hooks import ITEM_RECEIVERS
from peer.bus.mail.sender import find_message
from peer.home import keys, lock
from peer.home.agent_facts import list_agent_folders
from peer.home.ingest import ingest_knowledge
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, open_home_in, state_keys, statistics
from peer.home.storage.mail.blobs import BLOB_FOLDER, FolderBlobStore
from peer.home.storage.mail.lasting import LASTING_KINDS
from peer.home.storage.mail.resending import ResendStore
from peer.trust.approvals.kinds import DECIDED, REMOTE_KIND, TAKEOVER_KIND
from peer.trust.approvals.store import ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.escalations import compose_automatic
from peer.trust.governance.terms import find_term, store_term, sync_terms
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, SomaError
from soma_protocol.governance.terms import Term
from soma_protocol.governance.verify_tickets import sign_term
from soma_protocol.messages import KNOWLEDGE_KINDS, Note
from soma_protocol.page import ALL, RESTRICTED
from soma_protocol.records import replace

_LOST_FOLDER = "lost-events"  # It never exists, because a copy lacks the files of events.
SENDER_TIMEOUT_MS = DAY_MS  # An inherited request waits this long for its sender's `handled`.


def restore_agent(host: LocalPeer, confirmed: MovePlan, request_id: str) -> MovePlan:
    """Write an agent's files and identity from the latest copy, and let it join or take over.

    Args:
        host: The machine that takes over.
        confirmed: The plan that the user was shown. A later copy may have arrived since.
        request_id: The result of `request_handover`.

    Returns:
        The plan that was carried out.

    Raises:
        SomaError: The grants are not the confirmed ones any more. See also `plan_move`.
    """
    assert host.folder is not None
    name, directory = confirmed.member.name, confirmed.config.directory
    with identities.lock_agents(host), lock.wait_for_lock(host.folder, COPIES_LOCK, lambda: None):
        member = find_movable_agent(host, name)
        if is_restored(host, member, directory):
            return confirmed
        _clean_up_former_turn(host, name)
        plan = plan_move(host, member, directory, request_id)
        if _select_confirmed(plan) != _select_confirmed(confirmed):
            raise SomaError(
                f"the grants or the key of {name} changed while this command ran",
                "repeat the command",
            )
        with host.home.transaction():
            host.home.state.put(state_keys.FORMER_DIRECTORY[name], directory)
        standby = find_live_standby(host, member)
        if standby:
            hosting.claim_shared_folder(host, name)
            identities.clear_identity(host, name)
        else:
            identities.delete_identity(host, name)
        files.write_files(plan.copy, directory, plan.conflicts, plan.backup_directory)
        fill_home = partial(_fill_home, host, plan, standby)
        hosting.join_agent(host, name, fill_home, uses_spare=standby is not None)
    if standby:
        sync_terms(host)
    return plan


@contextmanager
def trust_handover(host: LocalPeer, name: str) -> Iterator[None]:
    """Spare an agent's work from doubt if the block admits it, just after its final copy."""
    folder = identities.get_agent_folder(host, name)
    with lock.wait_for_lock(folder, lock.TICK_LOCK, lambda: None):
        yield
        with closing(open_home_in(folder)) as home, home.transaction():
            home.state.delete(state_keys.DOUBT_AWAITS_ADMISSION)


def _clean_up_former_turn(host: LocalPeer, name: str) -> None:
    """End a turn that died here before the agent moved away, while its records still exist."""
    folder = identities.get_agent_folder(host, name)
    if folder in list_agent_folders(host.folder):
        with suppress(HomeError):  # The move replaces a damaged home.
            former = hosting.open_agent(host, folder)
            with closing(former.home):
                end_dead_turn(former)


def _select_confirmed(plan: MovePlan) -> tuple[object, ...]:
    return plan.config, plan.approved_grants, plan.self_running, plan.member.keys[-1].key


def _fill_home(host: LocalPeer, plan: MovePlan, standby: Standby | None, database: Home) -> None:
    copy = plan.copy
    folder = identities.get_agent_folder(host, copy.name)
    signer = keys.load_key(folder)
    identity = replace(host.identity, name=copy.name, key=signer.key)
    agent = LocalPeer(identity, database, host.raw_share, signer, host.clock, host.entropy, folder)
    blobs = FolderBlobStore(os.path.join(copy.folder, BLOB_FOLDER))
    for sha256 in filter(blobs.get_size, copy.attachments):
        agent.blobs.put(blobs.read_chunks(sha256))
    with keep_spare_definition(database), database.transaction():
        restore_rows(copy, database)
        save_agent_config(database, plan.config)
        database.state.delete(state_keys.IS_HANDED_OVER)
        # The first tick then withdraws the files that the old key has offered to this machine.
        database.state.put(state_keys.COPY_OFFER[f"{host.name}/{copy.name}"], b"")
        database.state.begin_epoch(host.entropy.random_bytes, (*copy.earlier_epochs, copy.epoch))
        _remove_unshown_rights(agent, plan)
        _restore_mail(agent)
        _restore_knowledge(agent)
        _restore_routines(agent, plan)
        # The conversations of engines and the approvals stay on the old machine.
        database.db.write("UPDATE turn SET sessions = '{}'")
        database.db.write("UPDATE call SET is_announced = 0 WHERE state IN ('held', 'unknown')")
        if standby is None:
            database.state.put(state_keys.PREDECESSOR_KEY, plan.member.keys[-1].key)
            database.state.put(state_keys.DOUBT_AWAITS_ADMISSION, host.clock.wall_ms())
        now_ms = host.clock.wall_ms()
        _record_rivals(agent, host, plan, now_ms, standby)
        if standby is not None and _is_unasked(host, standby):
            _announce_takeover(agent, host, plan.member.host)
        if standby is not None and standby.wider_grants and plan.member.host == host.name:
            pause_agent(agent)  # Its revoked host may have got these grants from a thief.
        if not plan.is_final:
            _end_lost_turn(agent)
            begin_doubt(database, now_ms)
            _await_senders(agent, host, plan.member.host)
    definition = database.state.get(state_keys.AGENT_DEFINITION)
    if definition and not os.path.lexists(os.path.join(plan.config.directory, DEFINITION_FILE)):
        write_definition(plan.config.directory, definition)
    _remove_revoked_rules(agent, host, plan)
    if standby is not None:
        _sign_term(host, agent, plan, standby)


def _remove_revoked_rules(agent: LocalPeer, host: LocalPeer, plan: MovePlan) -> None:
    """Revoke the rules whose revocation was on its way to the former host (STANDBY-11)."""
    revoked = {each.id for each in host.home[ApprovalStore].select(kind=REMOTE_KIND, state=DECIDED)}
    for connection in plan.config.connections:
        for rule in connection.allow:
            if build_rule_approval(host, agent, connection, rule).id in revoked:
                set_rule(agent.home, connection.name, rule, is_present=False)


def _record_rivals(
    agent: LocalPeer, host: LocalPeer, plan: MovePlan, now_ms: int, standby: Standby | None
) -> None:
    """Record the other machines that may still run an agent (STANDBY-5)."""
    home, member = agent.home, plan.member
    if host.name in (rivals := {*list_rivals(home)}):
        save_rivals(home, rivals - {host.name})
        begin_doubt(home, now_ms)  # The copy lacks this machine's latest calls.
    if standby is not None and not plan.is_final:
        machines = {entry.host or member.host for entry in member.live_keys}
        add_rivals(home, machines - {host.name}, _choose_term(host, plan, standby).number, now_ms)


def _is_unasked(host: LocalPeer, standby: Standby) -> bool:
    """Return whether a takeover follows neither a command nor an approval of the owner."""
    store = host.home[ApprovalStore]
    approved = store.select(kind=TAKEOVER_KIND, subject=standby.name, state="approved")
    return host.is_ticking and not (standby.loss and approved)


def _announce_takeover(agent: LocalPeer, host: LocalPeer, machine: str) -> None:
    """Queue the agent's note that tells its owner of a takeover from a machine (STANDBY-9)."""
    text = f"{agent.name} has lost its machine, and continues on {host.name}."
    if machine != host.name:
        text = (
            f"{machine} seems dead, so {agent.name} continues on {host.name}. Its changing calls "
            f"need your approval until {machine} has stopped it."
        )
    item = compose_automatic(agent, Note(text=text))
    agent.home.sent.add([item], find_owner(host), host.clock.wall_ms())


def _choose_term(host: LocalPeer, plan: MovePlan, standby: Standby) -> Term:
    """Return the next term, or that of a killed attempt, for which the old host may report."""
    signed = find_term(host.home, standby.key)
    is_active = plan.member.get_key_state(standby.key) == "active"
    if signed and is_active and signed.number == standby.signed_term:
        return signed
    return Term(
        network=host.identity.network,
        agent=standby.name,
        key=standby.key,
        number=plan.member.term + 1,
        at=host.clock.wall_ms(),
        copy_at=plan.copy.taken_at,
    )


def _sign_term(host: LocalPeer, agent: LocalPeer, plan: MovePlan, standby: Standby) -> None:
    """Make an agent's spare key the active one, in its own home and in that of its host."""
    now_ms = host.clock.wall_ms()
    term = _choose_term(host, plan, standby)
    data = sign_term(term, agent.signer)
    with agent.home.transaction():
        store_term(agent.home, term, data, now_ms)
    with host.home.transaction():
        store_term(host.home, term, data, now_ms)
        save_standby(host, replace(standby, signed_term=term.number))


def _end_lost_turn(agent: LocalPeer) -> None:
    store = agent.home[TurnStore]
    if turn := store.get_running_turn():
        error = "its machine was lost"
        store.update_turn(turn.id, outcome="failed", ended_at=agent.clock.wall_ms(), error=error)


def _remove_unshown_rights(agent: LocalPeer, plan: MovePlan) -> None:
    """Let no row bring a command, a path or an approved call, since a thief may have written it."""
    home = agent.home
    defined = {routine.name: routine for routine in plan.config.routines}
    for stored in home[RoutineStore].list_all():
        routine = defined.get(stored.name, Routine(name=stored.name))
        poll_at = stored.poll_at if routine.when else 0
        home[RoutineStore].update(
            stored.name, when=routine.when, watch=routine.watch, mail=routine.mail, poll_at=poll_at
        )
    home.db.write("DELETE FROM routine WHERE name IS NULL")
    home.db.write("UPDATE routine_run SET folder = ? WHERE folder <> ''", _LOST_FOLDER)
    home.db.write("DELETE FROM item WHERE id GLOB '*[^a-z0-9]*'")  # An id names a turn's folder.
    # A call with this reason would be sent unasked.
    home.db.write("UPDATE call SET reason = '' WHERE instr(reason, ?)", ABSENT)
    home[CallStore].revoke_unused_approvals()
    for call in home[CallStore].list_open():
        if plan.is_final and call.state == "approved":  # Otherwise its outcome is unknown.
            waiting = call._replace(state="unknown" if call.is_in_doubt else "held")
            save_call(agent, waiting._replace(is_approved=False))


def _restore_mail(agent: LocalPeer) -> None:
    """Queue the unacknowledged messages and the lasting items for the new key to sign."""
    home = agent.home
    home.sent.requeue_ended_epochs(home.state.earlier_epochs)
    home.state.put(state_keys.LAST_INHERITED_ROW_ID, statistics.get_last_item_row_id(home.db))
    # Deadlines are in the old home's age, and a copy has no page's content.
    home.db.write("UPDATE item SET due_ms = NULL WHERE due_ms IS NOT NULL")
    for (audience,) in home.db.read("SELECT DISTINCT audience FROM outgoing_page"):
        home[ResendStore].delete_pages(audience)
    home.state.put(state_keys.RENEWAL_DUE, 1)


def _restore_knowledge(agent: LocalPeer) -> None:
    """Rebuild the knowledge that the copied items hold. The rest returns from the feeds."""
    rows = agent.home.db.read_batched(
        "SELECT data, audience, is_local FROM item WHERE understood AND kind IN (:batch)"
        " AND state IN ('waiting', 'paged', 'restricted', 'processed') ORDER BY row_id",
        sorted({*KNOWLEDGE_KINDS, *LASTING_KINDS}),
    )
    for data, audience, is_local in rows:
        item = load_stored_item(data, understood=True)
        ingest_knowledge(agent, item, RESTRICTED if item.head.restriction else audience)
        if is_local and audience == ALL and (receiver := ITEM_RECEIVERS.load(item.head.kind)):
            receiver(agent, item, ALL)


def _restore_routines(agent: LocalPeer, plan: MovePlan) -> None:
    """Ask again for the routines that await approval, and follow the watched folders."""
    store = agent.home[RoutineStore]
    watches = {routine.name: routine.watch for routine in plan.config.routines}
    for routine in store.list_all():
        if not (routine.is_approved or routine.notice):
            notice = f"{agent.name}'s routine {routine.name} still waits; see `peer approve`."
            store.update(routine.name, notice=notice)
        if folder := watches.get(routine.name):
            store.update(routine.name, folder_digest="", folder_error="")
            _forget_unserved_files(agent, routine.name, folder)


def _forget_unserved_files(agent: LocalPeer, name: str, folder: str) -> None:
    """Let the next check collect the files of waiting events again, because a copy lacks them."""
    store = agent.home[RoutineStore]
    present = list_folder(folder).signatures
    seen = store.load_files(name)
    for run, cause, _ in list_open_runs(agent, name):
        event = store.find_run(run.subject) or run  # The list has no data.
        paths = set((event.data or b"").decode(errors="replace").split("\n")[1:])
        if run.folder and paths and cause.journal_id is None and paths <= present.keys():
            apply_event(agent, cause, "drop")
            hashes = {seen[path].sha256 for path in paths & seen.keys()}
            seen = {path: file for path, file in seen.items() if file.sha256 not in hashes}
    store.save_files(name, seen)


def _await_senders(agent: LocalPeer, host: LocalPeer, lost_machine: str) -> None:
    """Defer each request until its sender, if that survives, says whether it has its answer."""
    authorization = get_authorization(host)
    due_at = agent.clock.wall_ms() + SENDER_TIMEOUT_MS
    for cause in agent.home[TurnStore].list_causes("pending", "waiting"):
        message = find_message(agent, cause.subject) if cause.kind == "message" else None
        if message is None or message.audience == ALL:
            continue
        sender = authorization.find_member(host.short_name(message.author))
        if sender and sender.active and lost_machine not in (sender.name, sender.host):
            agent.home[TurnStore].save_cause(cause._replace(due_at=due_at))
