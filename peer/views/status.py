"""Summaries for `peer status` and `peer network`.

They are built from the home, apart from brief checks of the shared folder.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial

from peer.core.local_peer import LocalPeer
from peer.core.shared_folder import call_with_timeout
from peer.core.text import Row, format_timestamp
from peer.governance import authorization
from peer.governance.authorization import get_authorization
from peer.governance.escalations import format_digest_lines
from peer.governance.goals import list_goals, load_effective_charters
from peer.governance.pinning import format_root_fingerprint
from peer.governance.trusted_peers import (
    is_hidden_from_caller,
)
from peer.health import liveness
from peer.health.heartbeats import get_last_tick_ms, get_next_tick_ms
from peer.knowledge.mentoring.relations import get_mentoring_status
from peer.sessions.presence import list_cluster_sessions
from peer.stewards.applicants import list_applicants
from peer.stewards.catalog import DocumentCatalog
from peer.stewards.charters import list_charters
from peer.stewards.confirmations import collect_confirmations, describe_confirmations
from peer.stewards.describe import format_key_fingerprint
from peer.stewards.move_network import list_unmoved_members
from peer.stewards.signing import SigningSession, require_roster
from peer.stewards.squads import describe_squads
from peer.stewards.verify import format_halt_row, list_signed_goals, list_signed_halts
from peer.storage import state_keys, statistics
from peer.storage.paths import Identity, diagnose_unwritable_disk
from peer.tasks.budgets.cluster import list_cluster_budgets
from peer.tasks.dispatch.engine_offers import list_peer_engines
from peer.tasks.dispatch.team_work import AnnouncedWork
from peer.tasks.progress.start import assess_start
from peer.views import tasks
from peer.views.action_items import find_outage, list_action_items
from peer.views.models import (
    ActionItem,
    Goal,
    Neighbour,
    Session,
    Status,
)
from peer.views.progress import count_troubled_tasks
from peer.voting import tally
from peer.voting.proposals import list_proposals
from soma_protocol import canonical
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import (
    REVOCATION,
    ROSTER,
    STEWARD_ROLE,
    Charter,
    Member,
    Revocation,
    Roster,
)
from soma_protocol.governance.trust import Grant, Trust
from soma_protocol.records import replace
from soma_registry.interface import Share


def build_status(peer: LocalPeer) -> Status:
    """Build a peer's status from its home, and check that the shared folder is available."""
    action_items = list_action_items(peer)
    home = peer.home
    state = peer.home.state
    auth = get_authorization(peer)
    last_tick_ms = get_last_tick_ms(peer)
    now_ms = peer.clock.wall_ms()
    report = state.get(state_keys.TICK_REPORT)
    next_tick_ms = get_next_tick_ms(peer)
    outage = next((item for item in action_items if item.kind == "outage"), None)
    outbox_counts = statistics.count_unacknowledged_messages(home.db)
    neighbours = _list_neighbour_rows(peer, outage)
    start = assess_start(peer)
    return Status(
        peer=peer.name,
        address=peer.address,
        network=peer.identity.network,
        root=format_root_fingerprint(auth.trust.hash),
        share=peer.identity.share,
        fingerprint=peer.fingerprint,
        admitted=auth.member is not None,
        left=bool(state.get(state_keys.HAS_LEFT)),
        moved=state.has(state_keys.EXPORTED_AT),
        paused=state.get(state_keys.PAUSE_REASON)
        or (diagnose_unwritable_disk(peer.folder) if peer.folder else None),
        halts=tuple(list_signed_halts(peer)),
        goals=tuple(map(Goal.from_row, list_signed_goals(peer))),
        withheld_orders=auth.withheld_orders,
        agreed_values=tuple(
            agreement.to_json() for agreement in tally.get_agreed_values(peer).values()
        ),
        epoch=state.epoch,
        ticks=state.get(state_keys.TICK),
        last_tick=format_timestamp(last_tick_ms) if last_tick_ms else None,
        last_tick_s=max(now_ms - last_tick_ms, 0) // 1000 if last_tick_ms else None,
        last_tick_duration_ms=state.get(state_keys.LAST_TICK_DURATION_MS) if last_tick_ms else None,
        **_get_last_tick_outcome(peer, last_tick_ms),
        outage_since=outage.since if outage else None,
        outage_error=outage.text if outage else None,
        last_report=canonical.decode(report) if report else None,
        next_tick=format_timestamp(next_tick_ms) if next_tick_ms else None,
        next_tick_s=(next_tick_ms - now_ms) // 1000 if next_tick_ms else None,
        unread=home.messages.count_inbox(),
        outbox=sum(outbox_counts.values()),
        outbox_by_state=outbox_counts,
        quarantined=home.quarantine.count(),
        peers=Counter(row["state"] for row in neighbours),
        neighbours=tuple(map(Neighbour.from_row, neighbours)),
        sessions=tuple(list_sessions(peer)),
        awaiting_approval=len(home.approvals.list_open()),
        approval_requests=sum(item.kind == "approval" for item in action_items),
        pending_votes=_count_pending_votes(peer),
        steward_summary=(*_describe_unconfirmed_halts(peer), *format_digest_lines(peer)),
        mentoring=get_mentoring_status(peer),
        tasks=home.tasks.count_by_state(),
        troubled_tasks=count_troubled_tasks(peer),
        may_sleep=start.may_sleep,
        start_summary=None if start.stage == "idle" else start.summary,
        recent_tasks=tasks.summarize_last_day(peer),
        budgets=tuple(budget.to_json() for budget in list_cluster_budgets(peer)),
        action_items=tuple(action_items),
    )


def _describe_unconfirmed_halts(peer: LocalPeer) -> list[str]:
    """For a steward's mailbox, describe each halt that some peers have not confirmed."""
    auth = get_authorization(peer)
    if not auth.is_mailbox or not auth.all_halts or auth.roster is None:
        return []
    scopes = {digest: halt.scope for digest, halt in auth.all_halts.items()}
    labels = {
        digest: "the halt" if scope == "*" else f"the halt of {scope}"
        for digest, scope in scopes.items()
    }
    # This peer already obeys these halts, even if its heartbeat does not show that yet.
    others = tuple(member for member in auth.roster.members if member.name != peer.name)
    try:
        confirmations = collect_confirmations(
            peer.share, peer.identity.cluster, replace(auth.roster, members=others), scopes
        )
    except ShareError:
        return [
            f"{halt} cannot be confirmed now: the shared folder is unreadable"
            for halt in labels.values()
        ]
    return [
        f"{labels[digest]} is {describe_confirmations(result)}"
        for digest, result in confirmations.items()
        if result.missing
    ]


def _count_pending_votes(peer: LocalPeer) -> int:
    """Count the open proposals that await this peer's vote, or all of them for a steward."""
    open_proposals = [proposal for proposal in list_proposals(peer) if proposal.state == "open"]
    return len(
        [
            proposal
            for proposal in open_proposals
            if get_authorization(peer).is_mailbox or peer.name in proposal.missing
        ]
    )


def _get_last_tick_outcome(peer: LocalPeer, ended_ms: int | None) -> Row:
    """Return the last tick's result and error. "unfinished" means running or killed."""
    state = peer.home.state
    error = None
    result = state.get(state_keys.LAST_TICK_RESULT) if ended_ms else None
    started_ms = state.get(state_keys.TICK_STARTED_AT)
    if ended_ms is not None and ended_ms > state.get(state_keys.LAST_TICK_AT):
        result = "ok"  # The tick was run by a program that does not record results.
    elif result is not None:
        error = state.get(state_keys.LAST_TICK_ERROR) or None
    if started_ms > (ended_ms or 0):
        result = "unfinished"
        error = f"the tick started at {format_timestamp(started_ms)} and has not finished"
    return {"last_tick_result": result, "last_tick_error": error}


def list_neighbours(peer: LocalPeer) -> list[Neighbour]:
    """Return the other members and their liveness as of the last tick."""
    return [Neighbour.from_row(row) for row in _list_neighbour_rows(peer, find_outage(peer))]


def list_sessions(peer: LocalPeer) -> list[Session]:
    """Return the cluster's live agent sessions, as of the last heartbeats that were read."""
    return [
        Session(
            session.address,
            session.program,
            session.repository or None,
            session.branch or None,
            session.state,
        )
        for session in list_cluster_sessions(peer)
        if not is_hidden_from_caller(peer, session.peer)
    ]


def _list_neighbour_rows(peer: LocalPeer, outage: ActionItem | None) -> list[Row]:
    rows = liveness.build_liveness_table(peer, get_authorization(peer))
    if outage:  # Without the shared folder, no peer is known to be alive.
        return [row | {"state": "unknown"} if row["state"] == "alive" else row for row in rows]
    return rows


def describe_network_for_peer(peer: LocalPeer) -> Row:
    """Describe the network's stewards, members, goals and halts as of a peer's last tick."""
    auth = get_authorization(peer)
    charters = load_effective_charters(peer.home, peer.identity.network)
    halts = [format_halt_row(halt) for halt in auth.all_halts.values()]
    revoked = [
        _revoked_row(authorization.parse_stored_body(Revocation, stored.data))
        for stored in peer.home.documents.list_by_type(REVOCATION)
    ]
    summary = _describe_network(peer.identity, auth.trust, auth.roster, charters, halts, revoked)
    unmoved = None
    roster = auth.roster
    identity = peer.identity
    if roster and roster.share and roster.share in (identity.announced_share, identity.share):
        old_rosters = (
            authorization.parse_stored_body(Roster, stored.data)
            for stored in peer.home.documents.list_by_type(ROSTER)
        )
        with suppress(ShareError):  # The rest of the summary does not need the shared folder.
            unmoved = call_with_timeout(
                partial(list_unmoved_members, peer.share, roster, old_rosters), share=peer.share
            )
    return summary | {"unmoved_members": unmoved}


def describe_network_for_steward(signing: SigningSession) -> Row:
    """Describe the network's current state for a steward, including peers that ask to join.

    The data comes from the shared folder and the steward's archive of signed documents.
    """
    catalog = signing.load_catalog()
    return describe_shared_folder(signing.identity, signing.share, catalog)


def describe_shared_folder(identity: Identity, share: Share, catalog: DocumentCatalog) -> Row:
    """Describe a network's current state from its shared folder, without needing a home.

    Args:
        identity: The reader, which names the network and the cluster.
        share: The shared folder.
        catalog: Its verified documents.
    """
    current = require_roster(catalog.get_effective(ROSTER, identity.cluster), identity.cluster)
    assert isinstance(current.body, Roster)
    roster = catalog.trust.resolve_location(current.body)
    members = authorization.apply_revocations(catalog.trust, roster)
    halts = catalog.effective.halts
    scopes = {digest: halt.scope for digest, halt in halts.items()}
    scopes |= {document.hash: "*" for document in catalog.documents.iter_by_type(REVOCATION)}
    confirmations = collect_confirmations(share, identity.cluster, members, scopes)
    halt_rows = [
        format_halt_row(halt) | confirmations[digest].to_json() for digest, halt in halts.items()
    ]
    revoked = [
        _revoked_row(document.body) | confirmations[document.hash].to_json()
        for document in catalog.documents.iter_by_type(REVOCATION)
        if isinstance(document.body, Revocation)
    ]
    summary = _describe_network(
        identity, catalog.trust, members, list_charters(catalog), halt_rows, revoked
    )
    applicants = list_applicants(share, identity, members)
    documents = sorted(catalog.documents.list_summaries(), key=lambda document: -document.number)
    bodies = (
        catalog.documents[document.hash].body for document in documents if document.type == ROSTER
    )
    old_rosters = (body for body in bodies if isinstance(body, Roster))
    return summary | {
        "unmoved_members": list_unmoved_members(share, members, old_rosters)
        if members.share
        else None,
        "waiting": [
            {
                "name": applicant.name,
                "fingerprint": applicant.fingerprint,
                "admit_command": applicant.command,
            }
            for applicant in applicants
        ],
    }


def _describe_network(
    identity: Identity,
    trust: Trust,
    members: Roster | None,
    charters: Sequence[Charter],
    halts: Iterable[Row],
    revoked: Sequence[Row],
) -> Row:
    listed = members.members if members else ()
    return {
        "network": identity.network,
        "root": format_root_fingerprint(trust.hash),
        "cluster": identity.cluster,
        "share": identity.share,
        "stewards": [
            {"name": steward.name, "fingerprint": format_key_fingerprint(steward.key)}
            for steward in trust.root.stewards
        ],
        "root_version": trust.root.version,
        "root_until": format_timestamp(trust.root.until) if trust.root.until else None,
        "grants": [_grant_row(trust, grant) for grant in trust.grants],
        "charter": next((charter.version for charter in charters if charter.scope == "*"), None),
        "goals": list_goals(charters),
        "roster": members.version if members else None,
        "members": [_member_row(member) for member in listed if STEWARD_ROLE not in member.roles],
        "mailboxes": [_member_row(member) for member in listed if STEWARD_ROLE in member.roles],
        "squads": describe_squads(members) if members else {},
        "halts": sorted(halts, key=lambda row: str(row["at"])),
        "revoked": sorted(revoked, key=lambda row: str(row["fingerprint"])),
    }


def _grant_row(trust: Trust, grant: Grant) -> Row:
    """Describe a signing permission, omitting stewards whose keys are revoked in its scope."""
    valid_keys = [
        key for key in grant.keys if not (grant.depth and trust.is_revoked(key, grant.scope))
    ]
    return {
        "role": grant.role,
        "scope": grant.scope,
        "stewards": sorted(trust.get_steward_name(key) for key in valid_keys),
        "threshold": grant.threshold,
        "delegated": grant.depth > 0,
        "members_max": grant.members_max if grant.depth else None,
        "until": format_timestamp(grant.until) if grant.until else None,
    }


def _member_row(member: Member) -> Row:
    active = [format_key_fingerprint(entry.key) for entry in member.keys if entry.state == "active"]
    return {
        "name": member.name,
        "active": member.active,
        "fingerprint": active[0] if active else None,
        "keys": len(member.keys),
        "reuse_count": member.reuse_count,
        "squads": list(member.squads),
    }


def _revoked_row(body: Revocation) -> Row:
    """Describe a key that is revoked within a scope."""
    fingerprint = format_key_fingerprint(body.key)
    return {"fingerprint": fingerprint, "scope": body.scope, "reason": body.reason}


def build_peer_rows(
    peer: LocalPeer, neighbours: Sequence[Neighbour], work: Sequence[AnnouncedWork]
) -> list[Row]:
    """Return each member's JSON object, with its announced `work` and its offered `engines`.

    The engines are None if the member's heartbeats do not tell.
    """
    return [
        neighbour.to_json()
        | {
            "engines": list_peer_engines(peer, neighbour.name),
            "work": [
                {"id": entry.id, "state": entry.state, "text": entry.text}
                for entry in work
                if entry.peer == neighbour.name
            ],
        }
        for neighbour in neighbours
    ]
