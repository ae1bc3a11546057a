"""Summaries for `peer status`, `peer attention` and `peer network`.

They are built from the home, apart from brief checks of the shared folder.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial

from peer.core.compatibility import UPGRADE_NOTICE_KEY, describe_upgrade_need, list_outdated_members
from peer.core.local_peer import LocalPeer
from peer.core.notice import Notice
from peer.core.shared_folder import call_with_timeout
from peer.core.text import Row, format_timestamp
from peer.delivery import key_state
from peer.governance import authorization
from peer.governance.authorization import get_authorization
from peer.governance.escalations import format_digest_lines
from peer.governance.goals import list_goals, load_effective_charters
from peer.governance.pinning import format_root_fingerprint
from peer.governance.refresh import read_local_documents, verify_marker
from peer.health import liveness
from peer.health.heartbeats import get_last_tick_ms, get_next_tick_ms
from peer.knowledge.mentoring.relations import get_mentoring_status
from peer.mail.mailbox import POLL_TIMEOUT_S
from peer.sessions.presence import list_cluster_sessions
from peer.stewards.applicants import Applicant, list_applicants
from peer.stewards.catalog import DocumentCatalog, build_catalog
from peer.stewards.charters import list_charters
from peer.stewards.confirmations import collect_confirmations, describe_confirmations
from peer.stewards.cosigning import list_pending_documents
from peer.stewards.decisions import list_incoming_request_notices
from peer.stewards.describe import format_key_fingerprint
from peer.stewards.invitations import InvitationReminder, list_invitation_reminders
from peer.stewards.move_network import list_unmoved_members
from peer.stewards.signing import SigningSession, require_roster
from peer.stewards.squads import describe_squads
from peer.stewards.store import FolderArchive, load_first_root
from peer.stewards.verify import format_halt_row, list_signed_goals, list_signed_halts
from peer.storage import outages, statistics
from peer.storage.paths import Identity, diagnose_unwritable_disk, get_home_root, list_identities
from peer.tasks.budgets.cluster import list_cluster_budgets
from peer.views import tasks
from peer.views.models import Goal, Neighbour, Session, Status
from peer.views.questions import list_direct_questions
from peer.views.skills import list_skill_notices
from peer.voting import tally
from peer.voting.proposals import list_proposals
from soma_protocol import canonical
from soma_protocol.errors import HomeError, ShareError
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
from soma_protocol.messages import Escalation, load_stored_item
from soma_protocol.names import to_short_name
from soma_registry import steward_documents
from soma_registry.interface import Share

SIGNATURES_NOTICE_KEY = "signatures"


def build_status(peer: LocalPeer) -> Status:
    """Build a peer's status from its home, and check that the shared folder is available."""
    read_local_documents(peer)
    home = peer.home
    state = peer.home.state
    auth = get_authorization(peer)
    last_tick_ms = get_last_tick_ms(peer)
    now_ms = peer.clock.wall_ms()
    report = state.get_bytes("report")
    next_tick_ms = get_next_tick_ms(peer)
    requests = list_incoming_request_notices(peer)
    outage = _check_outage(peer)
    outbox_counts = statistics.count_unacknowledged_messages(home.db)
    neighbours = _list_neighbour_rows(peer, outage)
    return Status(
        peer=peer.name,
        address=peer.address,
        network=peer.identity.network,
        root=format_root_fingerprint(auth.trust.digest),
        share=peer.identity.share,
        fingerprint=peer.fingerprint,
        admitted=auth.member is not None,
        left=bool(state.get_int("left")),
        moved=state.get_text("moved") is not None,
        paused=state.get_text("paused")
        or (diagnose_unwritable_disk(peer.folder) if peer.folder else None),
        halts=tuple(list_signed_halts(peer)),
        goals=tuple(map(Goal.from_row, list_signed_goals(peer))),
        hidden_orders=auth.withheld_orders,
        agreed=tuple(agreement.to_json() for agreement in tally.get_agreed_values(peer).values()),
        epoch=state.epoch,
        ticks=state.get_int("tick"),
        last_tick=format_timestamp(last_tick_ms) if last_tick_ms else None,
        last_tick_s=max(now_ms - last_tick_ms, 0) // 1000 if last_tick_ms else None,
        last_tick_ms=state.get_int("last_tick_ms") if last_tick_ms else None,
        **_get_last_tick_outcome(peer, last_tick_ms),
        **outage,
        last_report=canonical.decode(report) if report else None,
        next_tick=format_timestamp(next_tick_ms) if next_tick_ms else None,
        next_tick_s=(next_tick_ms - now_ms) // 1000 if next_tick_ms else None,
        unread=home.messages.count_inbox(),
        outbox=sum(outbox_counts.values()),
        waiting=outbox_counts,
        quarantined=home.quarantine.count(),
        peers=Counter(row["state"] for row in neighbours),
        neighbours=tuple(map(Neighbour.from_row, neighbours)),
        sessions=tuple(list_sessions(peer)),
        held=len(home.approvals.list_open()),
        questions=len(requests),
        votes=_count_pending_votes(peer),
        notices=(*_describe_unconfirmed_halts(peer), *format_digest_lines(peer)),
        mentoring=get_mentoring_status(peer),
        tasks=home.tasks.count_by_state(),
        recent_tasks=tasks.summarize_last_day(peer),
        budgets=tuple(budget.to_json() for budget in list_cluster_budgets(peer)),
        concerns=tuple(list_attention_items(peer)),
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
    try:
        confirmations = collect_confirmations(
            peer.share, peer.identity.cluster, auth.roster, scopes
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
    result = state.get_text("last_tick_result") if ended_ms else None
    started_ms = state.get_int("tick_began")
    if ended_ms is not None and ended_ms > state.get_int("last_tick_at"):
        result = "ok"  # The tick was run by a program that does not record results.
    elif result is not None:
        error = state.get_text("last_tick_fault") or None
    if started_ms > (ended_ms or 0):
        result = "unfinished"
        error = f"the tick started at {format_timestamp(started_ms)} and has not finished"
    return {"last_tick_result": result, "last_tick_error": error}


def list_neighbours(peer: LocalPeer) -> list[Neighbour]:
    """Return the other members and their liveness as of the last tick."""
    return [Neighbour.from_row(row) for row in _list_neighbour_rows(peer, _check_outage(peer))]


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
    ]


def _list_neighbour_rows(peer: LocalPeer, outage: Row) -> list[Row]:
    rows = liveness.build_liveness_table(peer, get_authorization(peer))
    if outage["outage_since"]:  # Without the shared folder, no peer is known to be alive.
        return [row | {"state": "unknown"} if row["state"] == "alive" else row for row in rows]
    return rows


def _check_outage(peer: LocalPeer) -> Row:
    """Return the start and cause of a shared-folder outage, from the home or a quick check."""
    outage = outages.get_outage(peer.home.state)
    since_ms, message = (outage.since_ms, outage.error) if outage else (None, None)
    if outage is None:
        try:
            verify_marker(peer, fail_fast=True)
        except ShareError as error:
            since_ms = peer.clock.wall_ms()
            message = str(error)
    return {
        "outage_since": format_timestamp(since_ms) if since_ms else None,
        "outage_error": message,
    }


def list_attention_items(peer: LocalPeer, *, summarize: bool = True) -> list[Notice]:
    """Return all that needs the user, such as approvals, questions, tasks and problems."""
    read_local_documents(peer)
    now_ms = peer.clock.wall_ms()
    to_sign = [
        notice
        for steward in _find_local_stewards(peer)
        for notice in list_signature_notices(*steward, peer.share, now_ms)
    ]
    return [
        *_list_admission_notices(peer),
        *to_sign,
        *list_incoming_request_notices(peer),
        *list_direct_questions(peer, summarize=summarize),
        *tasks.list_attention_items(peer, summarize=summarize),
        *list_notices(peer),
        *_list_upgrade_notices(peer),
        *list_skill_notices(peer),
    ]


def _list_upgrade_notices(peer: LocalPeer) -> list[Notice]:
    """Return a notice that names the members with version 0.2, if there are any."""
    if not (names := list_outdated_members(peer.home, get_authorization(peer).roster)):
        return []
    since = format_timestamp(peer.clock.wall_ms())
    return [Notice(UPGRADE_NOTICE_KEY, "warn", *describe_upgrade_need(names), since, peer.name)]


def list_signature_notices(
    folder: str, steward: Identity, share: Share, now_ms: int
) -> list[Notice]:
    """Return a reminder for a steward if any documents still need more stewards' signatures.

    Args:
        folder: The steward's directory in the home.
        steward: The local steward. The notice is urgent if its signature is missing.
        share: The shared folder.
        now_ms: The current Unix time.
    """
    try:
        if not call_with_timeout(
            lambda: any(steward_documents.iter_partial_document_paths(share)),
            POLL_TIMEOUT_S,
            share=share,
        ):
            return []

        archive = FolderArchive(folder)
        archived = list(archive.read_all())
        first_root = load_first_root(archive, steward.network)
        pending = call_with_timeout(
            lambda: list_pending_documents(
                build_catalog(archived, share, first_root, now_ms), now_ms
            ),
            share=share,
        )
    except (ShareError, HomeError):
        text = "could not check whether documents are waiting for signatures"
        remedy = "run `peer charter waiting` for details"
        since = format_timestamp(now_ms)
        return [Notice(SIGNATURES_NOTICE_KEY, "warn", text, remedy, since, steward.name)]
    # Match by name too, because the home adopts a new key only at the steward's next command.
    own_pending = [
        document
        for document in pending
        if steward.name in document.missing.names or document.needs_signature_from(steward.key)
    ]
    names = (
        [steward.name]
        if own_pending
        else sorted({name for document in pending for name in document.missing.names})
    )
    if not names:
        return []
    count = len(own_pending or pending)
    subject = "1 document is waiting" if count == 1 else f"{count} documents are waiting"
    text = f"{subject} for the signature of {', '.join(names)}"
    level = "warn"
    remedy = "ask them to sign; `peer charter waiting` lists the documents"
    if own_pending:
        level = "human"
        remedy = "`peer charter sign`"
    since = format_timestamp(min(entry.document.body.at for entry in own_pending or pending))
    return [Notice(SIGNATURES_NOTICE_KEY, level, text, remedy, since, steward.name)]


def _find_local_stewards(peer: LocalPeer) -> list[tuple[str, Identity]]:
    """Return the directory and identity of the local steward that owns this mailbox, if any."""
    if peer.folder is None or not get_authorization(peer).is_mailbox:
        return []
    return [
        (folder, steward)
        for folder, steward in list_identities(
            get_home_root(peer.folder), "stewards", peer.name, errors=[]
        )
        if (steward.name, steward.network) == (peer.name, peer.identity.network)
    ]


def _list_admission_notices(peer: LocalPeer) -> list[Notice]:
    """Return the pending applicants for a steward's mailbox, or an unadmitted peer's own notice."""
    auth = get_authorization(peer)
    has_other_notice = peer.home.state.get_many(
        "left", "moved", "paused"
    ) or key_state.describe_revoked_key(peer)
    if auth.member is None and not has_other_notice:
        remedy = f"ask a steward to run `{key_state.format_admit_command(peer)}`"
        return [
            _make_admission_notice(peer, peer.name, f"{peer.name} is not admitted yet", remedy, 0)
        ]
    if not auth.is_mailbox or auth.roster is None:
        return []
    scan = partial(_find_pending_admissions, peer, auth.roster, _find_local_stewards(peer))
    try:
        applicants, invited = call_with_timeout(scan, POLL_TIMEOUT_S, share=peer.share)
    except ShareError:
        return []  # The outage is reported separately.
    notices = [
        _make_admission_notice(
            peer, reminder.name, reminder.text, reminder.remedy, reminder.since_ms, reminder.level
        )
        for reminder in invited
    ]
    # A peer that still has its old key escalates the new one itself. One that lost its key cannot.
    rekey_remedies = [
        notice.remedy for notice in _list_escalation_notices(peer) if notice.key.endswith(":rekey")
    ]
    invited_names = {reminder.name for reminder in invited}
    applicant_notices = []
    for applicant in applicants:
        is_reported = applicant.name in invited_names or any(
            applicant.command in text for text in rekey_remedies
        )
        if not (applicant.member and is_reported):
            applicant_notices.append(_make_applicant_notice(peer, applicant))
    return applicant_notices + notices


def _make_applicant_notice(peer: LocalPeer, applicant: Applicant) -> Notice:
    text = f"an applicant claims to be {applicant.name} with the new key {applicant.fingerprint}"
    remedy = f"if its owner confirms the fingerprint, run `{applicant.command}`"
    if not applicant.member:
        text = f"{applicant.name} is waiting to be admitted with the key {applicant.fingerprint}"
        remedy += "; for a link, use the command with --link that its owner was shown"
    return _make_admission_notice(peer, applicant.name, text, remedy, applicant.at)


def _find_pending_admissions(
    peer: LocalPeer, roster: Roster, stewards: list[tuple[str, Identity]]
) -> tuple[list[Applicant], list[InvitationReminder]]:
    """Return the applicants, and the invitations that a local steward still has to sign for."""
    now_ms = peer.clock.wall_ms()
    return list_applicants(peer.share, peer.identity, roster), [
        reminder
        for folder, _ in stewards
        for reminder in list_invitation_reminders(folder, peer.share, peer.identity, roster, now_ms)
    ]


def _make_admission_notice(
    peer: LocalPeer, name: str, text: str, remedy: str, since_ms: int, level: str = "human"
) -> Notice:
    since = format_timestamp(since_ms or peer.clock.wall_ms())
    return Notice(
        key=f"admit:{name}",
        level=level,
        text=text,
        remedy=remedy,
        since=since,
        sender=peer.name,
    )


def list_notices(peer: LocalPeer) -> list[Notice]:
    """Return the notices (unresolved problems to show to the user) of a peer.

    For a steward's own peer, they include the problems that other peers have escalated to it.

    They are sorted with level "human" first, then local before remote, then oldest first.
    """
    local_notices = [
        Notice(
            key=stored.key,
            level=stored.level,
            text=stored.text,
            remedy=stored.fix,
            since=format_timestamp(stored.since_ms),
            sender=_get_reporter_name(peer, stored.author),
        )
        for stored in peer.home.notices.list_open()
    ]
    notices = [*local_notices, *_list_escalation_notices(peer)]
    return sorted(
        notices,
        key=lambda notice: (notice.level != "human", notice.sender != peer.name, notice.since),
    )


def _get_reporter_name(peer: LocalPeer, author: str | None) -> str:
    return peer.name if author is None else to_short_name(author, peer.identity.cluster)


def _list_escalation_notices(peer: LocalPeer) -> list[Notice]:
    """Return the unresolved escalations to a steward's mailbox, attributed to their authors."""
    notices = []
    for topic in peer.home.escalations.list_topics(Escalation.kind):
        message = peer.home.messages.get(topic.item)
        item = load_stored_item(message.data, understood=bool(message.understood))
        if topic.resolved or not isinstance(item.body, Escalation):
            continue
        author = peer.short_name(item.head.author)
        body = item.body
        notice = Notice(
            key=f"{author}:{body.key}",
            level="human" if body.level == "human" else "warn",
            text=f"{author}: {' '.join(body.text.split())}",
            remedy=f"{author} suggests: {' '.join(body.mend.split())}",
            since=format_timestamp(message.stored_at),
            sender=author,
            times=body.times,
            id=item.id,
        )
        notices.append(notice)
    return notices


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
    if roster and roster.share and roster.share in (identity.followed, identity.share):
        old_rosters = (
            authorization.parse_stored_body(Roster, stored.data)
            for stored in peer.home.documents.list_by_type(ROSTER)
        )
        with suppress(ShareError):  # The rest of the summary does not need the shared folder.
            unmoved = call_with_timeout(
                partial(list_unmoved_members, peer.share, roster, old_rosters), share=peer.share
            )
    return summary | {"behind": unmoved}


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
    roster = catalog.trust.resolve_location(current.body, current.keys)
    members = authorization.apply_revocations(catalog.trust, roster)
    halts = catalog.effective.halts
    scopes = {digest: halt.scope for digest, halt in halts.items()}
    scopes |= {document.digest: "*" for document in catalog.documents.iter_by_type(REVOCATION)}
    confirmations = collect_confirmations(share, identity.cluster, members, scopes)
    halt_rows = [
        format_halt_row(halt) | confirmations[digest].to_json() for digest, halt in halts.items()
    ]
    revoked = [
        _revoked_row(document.body) | confirmations[document.digest].to_json()
        for document in catalog.documents.iter_by_type(REVOCATION)
        if isinstance(document.body, Revocation)
    ]
    summary = _describe_network(
        identity, catalog.trust, members, list_charters(catalog), halt_rows, revoked
    )
    applicants = list_applicants(share, identity, members)
    documents = sorted(catalog.documents.list_summaries(), key=lambda document: -document.number)
    bodies = (
        catalog.documents[document.digest].body for document in documents if document.type == ROSTER
    )
    old_rosters = (body for body in bodies if isinstance(body, Roster))
    return summary | {
        "behind": list_unmoved_members(share, members, old_rosters) if members.share else None,
        "waiting": [
            {
                "name": applicant.name,
                "fingerprint": applicant.fingerprint,
                "admit": applicant.command,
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
        "root": format_root_fingerprint(trust.digest),
        "cluster": identity.cluster,
        "share": identity.share,
        "stewards": [
            {"name": steward.name, "fingerprint": format_key_fingerprint(steward.key)}
            for steward in trust.root.stewards
        ],
        "root_version": trust.root.version,
        "root_until": format_timestamp(trust.root.until) if trust.root.until else None,
        "rights": [_grant_row(trust, grant) for grant in trust.grants],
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
