"""What a person wants to see at once: one peer on one screen, the network as stewards signed it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial

from peer.core.context import Context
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
from peer.stewards.applicants import Applicant, list_applicants
from peer.stewards.catalog import build_catalog
from peer.stewards.charters import list_charters
from peer.stewards.confirmations import collect_confirmations, describe_confirmations
from peer.stewards.decisions import list_incoming_request_notices
from peer.stewards.describe import format_key_fingerprint
from peer.stewards.invitations import InvitationReminder, list_invitation_reminders
from peer.stewards.move_network import list_unmoved_members
from peer.stewards.signing import SigningSession, load_current_roster
from peer.stewards.store import FolderArchive, load_first_root
from peer.stewards.verify import format_halt_row, list_signed_goals, list_signed_halts
from peer.storage import outages, statistics
from peer.storage.paths import Identity, diagnose_unwritable_disk, get_home_root, list_identities
from peer.views import tasks
from peer.views.models import Goal, Neighbour, Notice, Status
from peer.voting import tally
from peer.voting.proposals import list_proposals
from soma_protocol import canonical
from soma_protocol.errors import HomeError, ShareError
from soma_protocol.governance.documents import (
    REVOCATION,
    ROSTER,
    SQUAD_ROLE_PREFIX,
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

SIGNATURES_NOTICE_KEY = "signatures"  # the key of what `signatures` tells


def build_status(peer: Context) -> Status:
    """Everything about a peer as its home knows it, and whether the shared folder is there now."""
    read_local_documents(peer)
    home = peer.home
    state = peer.home.state
    holds = get_authorization(peer)
    ended = get_last_tick_ms(peer)
    now = peer.clock.wall_ms()
    report = state.get_bytes("report")
    coming = get_next_tick_ms(peer)
    asked = list_incoming_request_notices(peer)
    away = _check_outage(peer)
    waiting = statistics.count_unacknowledged_messages(home.db)
    neighbours = _list_neighbour_rows(peer, away)
    return Status(
        peer=peer.name,
        address=peer.address,
        network=peer.identity.network,
        root=format_root_fingerprint(peer.identity.network),
        share=peer.identity.share,
        fingerprint=peer.fingerprint,
        admitted=holds.member is not None,
        left=bool(state.get_int("left")),
        moved=state.get_text("moved") is not None,
        paused=state.get_text("paused")
        or (diagnose_unwritable_disk(peer.folder) if peer.folder else None),
        halts=tuple(list_signed_halts(peer)),
        goals=tuple(map(Goal.from_row, list_signed_goals(peer))),
        hidden_orders=holds.withheld_orders,
        agreed=tuple(one.to_json() for one in tally.get_agreed_values(peer).values()),
        epoch=state.epoch,
        ticks=state.get_int("tick"),
        last_tick=format_timestamp(ended) if ended else None,
        last_tick_s=max(now - ended, 0) // 1000 if ended else None,
        last_tick_ms=state.get_int("last_tick_ms") if ended else None,
        **_get_last_tick_outcome(peer, ended),
        **away,
        last_report=canonical.decode(report) if report else None,
        next_tick=format_timestamp(coming) if coming else None,
        next_tick_s=(coming - now) // 1000 if coming else None,
        unread=home.messages.count_inbox(),
        outbox=sum(waiting.values()),
        waiting=waiting,
        quarantined=home.quarantine.count(),
        peers=Counter(row["state"] for row in neighbours),
        neighbours=tuple(map(Neighbour.from_row, neighbours)),
        held=len(home.approvals.list_open()),
        questions=len(asked),
        votes=_count_pending_votes(peer),
        notices=(*_describe_unconfirmed_halts(peer), *format_digest_lines(peer)),
        mentoring=get_mentoring_status(peer),
        tasks=home.tasks.count_by_state(),
        tasks_lately=tasks.summarize_last_day(peer),
        concerns=tuple(map(Notice.from_row, list_attention_items(peer))),
    )


def _describe_unconfirmed_halts(peer: Context) -> list[str]:
    """For a steward's mailbox: what is halted although not everybody has heard it."""
    holds = get_authorization(peer)
    if not holds.is_mailbox or not holds.all_halts or holds.roster is None:
        return []
    scopes = {digest: halt.scope for digest, halt in holds.all_halts.items()}
    called = {of: "the halt" if one == "*" else f"the halt of {one}" for of, one in scopes.items()}
    try:
        heard = collect_confirmations(peer.share, peer.identity.cluster, holds.roster, scopes)
    except ShareError:
        return [f"{halt} cannot be confirmed now" for halt in called.values()]
    return [
        f"{called[of]} is {describe_confirmations(one)}" for of, one in heard.items() if one.missing
    ]


def _count_pending_votes(peer: Context) -> int:
    """Open proposals that wait for this peer's vote; a steward may deny any of them."""
    open_ = [one for one in list_proposals(peer) if one.state == "open"]
    return len(
        [one for one in open_ if get_authorization(peer).is_mailbox or peer.name in one.missing]
    )


def _get_last_tick_outcome(peer: Context, ended_ms: int | None) -> Row:
    """How the last tick ended: ok, halted, paused, failed, unfinished (it runs, or was killed)."""
    state = peer.home.state
    fault = None
    result = state.get_text("last_tick_result") if ended_ms else None
    began = state.get_int("tick_began")
    if ended_ms is not None and ended_ms > state.get_int("last_tick_at"):
        result = "ok"  # a program that looks after its log by itself has run it
    elif result is not None:
        fault = state.get_text("last_tick_fault") or None
    if began > (ended_ms or 0):
        result = "unfinished"
        fault = f"it began at {format_timestamp(began)} and has not ended"
    return {"last_tick_result": result, "last_tick_fault": fault}


def list_neighbours(peer: Context) -> list[Neighbour]:
    """The other members, and how they seemed at the last tick."""
    return [Neighbour.from_row(row) for row in _list_neighbour_rows(peer, _check_outage(peer))]


def _list_neighbour_rows(peer: Context, outage: Row) -> list[Row]:
    rows = liveness.build_liveness_table(peer, get_authorization(peer))
    if outage["away_since"]:  # whoever cannot look cannot say that somebody lives
        return [row | {"state": "unknown"} if row["state"] == "alive" else row for row in rows]
    return rows


def _check_outage(peer: Context) -> Row:
    """Since when the shared folder cannot be used, and why, by the home or a short look."""
    outage = outages.get_outage(peer.home.state)
    since, fault = (outage.since_ms, outage.error) if outage else (None, None)
    if outage is None:
        try:
            verify_marker(peer, fail_fast=True)
        except ShareError as error:
            since = peer.clock.wall_ms()
            fault = str(error)
    return {"away_since": format_timestamp(since) if since else None, "away_fault": fault}


def list_attention_items(peer: Context) -> list[Row]:
    """What waits for a person: who wants to be let in, a signature, a yes, and all concerns."""
    read_local_documents(peer)
    now = peer.clock.wall_ms()
    to_sign = [
        row
        for one in _find_local_stewards(peer)
        for row in list_signature_notices(*one, peer.share, now)
    ]
    return [
        *_list_admission_notices(peer),
        *to_sign,
        *list_incoming_request_notices(peer),
        *tasks.list_attention_items(peer),
        *list_notices(peer),
    ]


def list_signature_notices(folder: str, steward: Identity, share: Share, now_ms: int) -> list[Row]:
    """That documents wait for signatures: urgent where one is that of the steward in `folder`."""
    row = {
        "key": SIGNATURES_NOTICE_KEY,
        "level": "warn",
        "since": format_timestamp(now_ms),
        "from": steward.name,
    }
    try:
        if not call_with_timeout(
            lambda: any(steward_documents.iter_partial_document_paths(share)), POLL_TIMEOUT_S
        ):
            return []
        from peer.stewards.cosigning import list_pending_documents  # most networks have one steward

        archive = FolderArchive(folder)
        kept = list(archive.read_all())
        first = load_first_root(archive, steward.network)
        found = call_with_timeout(
            lambda: list_pending_documents(build_catalog(kept, share, first, now_ms), now_ms)
        )
    except (ShareError, HomeError):
        text = "whether documents wait for signatures is not known"
        return [row | {"text": text, "mend": "`peer charter waiting` shows them, or why not"}]
    # By name as well: the home takes up a new key only at the steward's next command.
    mine = [
        one
        for one in found
        if steward.name in one.missing.names or one.needs_signature_from(steward.key)
    ]
    names = [steward.name] if mine else sorted({n for one in found for n in one.missing.names})
    if not names:
        return []
    count = len(mine or found)
    many = "1 document waits" if count == 1 else f"{count} documents wait"
    row |= {
        "level": "human" if mine else "warn",
        "text": f"{many} for the signature of {', '.join(names)}",
        "mend": "`peer charter sign`" if mine else "tell them; `peer charter waiting` shows it",
        "since": format_timestamp(min(one.document.body.at for one in mine or found)),
    }
    return [row]


def _find_local_stewards(peer: Context) -> list[tuple[str, Identity]]:
    """The steward of this home whose mailbox this is, with its folder; none for other peers."""
    if peer.folder is None or not get_authorization(peer).is_mailbox:
        return []
    return [
        (folder, steward)
        for folder, steward in list_identities(
            get_home_root(peer.folder), "stewards", peer.name, errors=[]
        )
        if (steward.name, steward.network) == (peer.name, peer.identity.network)
    ]


def _list_admission_notices(peer: Context) -> list[Row]:
    """To a steward's mailbox, who waits to be admitted; to such a peer, that it does."""
    holds = get_authorization(peer)
    told = peer.home.state.get_many("left", "moved", "paused") or key_state.describe_revoked_key(
        peer
    )
    if holds.member is None and not told:
        mend = f"a steward runs `{key_state.format_admit_command(peer)}`"
        return [
            _make_admission_notice(peer, peer.name, f"{peer.name} is not admitted yet", mend, 0)
        ]
    if not holds.is_mailbox or holds.roster is None:
        return []
    look = partial(_find_pending_admissions, peer, holds.roster, _find_local_stewards(peer))
    try:
        found, invited = call_with_timeout(look, POLL_TIMEOUT_S)
    except ShareError:
        return []  # that it is away is said elsewhere
    rows = [
        _make_admission_notice(peer, one.name, one.text, one.remedy, one.since_ms, one.level)
        for one in invited
    ]
    # Who still has its old key tells of the new one itself; a machine that was lost cannot.
    said = [one["mend"] for one in _list_escalation_notices(peer) if one["key"].endswith(":rekey")]
    coded = {one.name for one in invited}
    return [
        _make_applicant_notice(peer, one)
        for one in found
        if not (one.member and (one.name in coded or any(one.command in text for text in said)))
    ] + rows


def _make_applicant_notice(peer: Context, applicant: Applicant) -> Row:
    text = f"somebody asks to be {applicant.name}, with the new key {applicant.fingerprint}"
    mend = f"if its owner says the same: `{applicant.command}`"
    if not applicant.member:
        text = f"{applicant.name} waits to be admitted, with the key {applicant.fingerprint}"
        mend += "; for a link, the line with --link that its owner was shown"
    return _make_admission_notice(peer, applicant.name, text, mend, applicant.at)


def _find_pending_admissions(
    peer: Context, roster: Roster, stewards: list[tuple[str, Identity]]
) -> tuple[list[Applicant], list[InvitationReminder]]:
    """Who asks to be admitted, and whom the steward of this home invited and has to sign for."""
    now = peer.clock.wall_ms()
    return list_applicants(peer.share, peer.identity, roster), [
        one
        for folder, _ in stewards
        for one in list_invitation_reminders(folder, peer.share, peer.identity, roster, now)
    ]


def _make_admission_notice(
    peer: Context, name: str, text: str, remedy: str, since_ms: int, level: str = "human"
) -> Row:
    since = format_timestamp(since_ms or peer.clock.wall_ms())
    return {
        "key": f"admit:{name}",
        "level": level,
        "text": text,
        "mend": remedy,
        "since": since,
        "from": peer.name,
    }


def list_notices(peer: Context) -> list[Row]:
    """What waits for a human first, then what only should be known; my own first, oldest first.

    In a steward's mailbox also what peers told it, and have not called off since.
    """
    mine = [
        {
            "key": c.key,
            "level": c.level,
            "text": c.text,
            "mend": c.fix,
            "since": format_timestamp(c.since_ms),
            "from": _get_reporter_name(peer, c.author),
        }
        for c in peer.home.notices.list_open()
    ]
    found = [*mine, *_list_escalation_notices(peer)]
    return sorted(
        found, key=lambda row: (row["level"] != "human", row["from"] != peer.name, row["since"])
    )


def _get_reporter_name(peer: Context, author: str | None) -> str:
    return peer.name if author is None else to_short_name(author, peer.identity.cluster)


def _list_escalation_notices(peer: Context) -> list[Row]:
    """What peers told a steward's mailbox, in their words, each with the name of who says so."""
    rows = []
    for matter in peer.home.escalations.list_topics(Escalation.kind):
        message = peer.home.messages.get(matter.item)
        item = load_stored_item(message.data, understood=bool(message.understood))
        if matter.resolved or not isinstance(item.body, Escalation):
            continue
        author = peer.short_name(item.head.author)
        body = item.body
        row = {
            "key": f"{author}:{body.key}",
            "level": "human" if body.level == "human" else "warn",
            "text": f"{author}: {' '.join(body.text.split())}",
            "mend": f"{author} suggests: {' '.join(body.mend.split())}",
            "since": format_timestamp(message.stored_at),
            "from": author,
            "times": body.times,
            "id": item.id,
        }
        rows.append(row)
    return rows


def describe_network_for_peer(peer: Context) -> Row:
    """The network as the home of a peer knows it since its last tick."""
    holds = get_authorization(peer)
    charters = load_effective_charters(peer.home, peer.identity.network)
    halts = [format_halt_row(halt) for halt in holds.all_halts.values()]
    revoked = [
        _revoked_row(authorization.parse_stored_body(Revocation, stored.data))
        for stored in peer.home.documents.list_by_type(REVOCATION)
    ]
    found = _describe_network(peer.identity, holds.trust, holds.roster, charters, halts, revoked)
    behind = None
    roster = holds.roster
    me = peer.identity
    if roster and roster.share and roster.share in (me.followed, me.share):
        earlier = (
            authorization.parse_stored_body(Roster, one.data)
            for one in peer.home.documents.list_by_type(ROSTER)
        )
        with suppress(ShareError):  # what a home knows can be told without it
            behind = call_with_timeout(partial(list_unmoved_members, peer.share, roster, earlier))
    return found | {"behind": behind}


def describe_network_for_steward(signing: SigningSession) -> Row:
    """The network as the shared folder shows it now and the steward remembers it."""
    known = signing.load_catalog()
    current = load_current_roster(signing)
    assert isinstance(current.body, Roster)
    members = authorization.apply_revocations(known.trust, current.body)
    halts = known.effective.halts
    scopes = {digest: halt.scope for digest, halt in halts.items()}
    scopes |= {one.digest: "*" for one in known.documents.iter_by_type(REVOCATION)}
    heard = collect_confirmations(signing.share, signing.identity.cluster, members, scopes)
    rows = [format_halt_row(halt) | heard[digest].to_json() for digest, halt in halts.items()]
    revoked = [
        _revoked_row(one.body) | heard[one.digest].to_json()
        for one in known.documents.iter_by_type(REVOCATION)
        if isinstance(one.body, Revocation)
    ]
    found = _describe_network(
        signing.identity, known.trust, members, list_charters(known), rows, revoked
    )
    waiting = list_applicants(signing.share, signing.identity, members)
    held = sorted(known.documents.list_summaries(), key=lambda one: -one.number)
    bodies = (known.documents[one.digest].body for one in held if one.type == ROSTER)
    earlier = (one for one in bodies if isinstance(one, Roster))
    return found | {
        "behind": list_unmoved_members(signing.share, members, earlier) if members.share else None,
        "waiting": [
            {"name": one.name, "fingerprint": one.fingerprint, "admit": one.command}
            for one in waiting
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
        "root": format_root_fingerprint(identity.network),
        "cluster": identity.cluster,
        "share": identity.share,
        "stewards": [
            {"name": steward.name, "fingerprint": format_key_fingerprint(steward.key)}
            for steward in trust.root.stewards
        ],
        "root_version": trust.root.version,
        "root_until": format_timestamp(trust.root.until) if trust.root.until else None,
        "rights": [_grant_row(trust, grant) for grant in trust.grants],
        "charter": next((one.version for one in charters if one.scope == "*"), None),
        "goals": list_goals(charters),
        "roster": members.version if members else None,
        "members": [_member_row(one) for one in listed if STEWARD_ROLE not in one.roles],
        "mailboxes": [_member_row(one) for one in listed if STEWARD_ROLE in one.roles],
        "halts": sorted(halts, key=lambda row: str(row["at"])),
        "revoked": sorted(revoked, key=lambda row: str(row["fingerprint"])),
    }


def _grant_row(trust: Trust, grant: Grant) -> Row:
    """Who may sign what; those who were revoked there are left out."""
    sound = [key for key in grant.keys if not (grant.depth and trust.is_revoked(key, grant.scope))]
    return {
        "role": grant.role,
        "scope": grant.scope,
        "stewards": sorted(trust.get_steward_name(key) for key in sound),
        "threshold": grant.threshold,
        "delegated": grant.depth > 0,
        "members_max": grant.members_max if grant.depth else None,
        "until": format_timestamp(grant.until) if grant.until else None,
    }


def _member_row(member: Member) -> Row:
    active = [format_key_fingerprint(known.key) for known in member.keys if known.state == "active"]
    return {
        "name": member.name,
        "active": member.active,
        "fingerprint": active[0] if active else None,
        "keys": len(member.keys),
        "reused": member.reused,
        "squads": [
            one.removeprefix(SQUAD_ROLE_PREFIX)
            for one in member.roles
            if one.startswith(SQUAD_ROLE_PREFIX)
        ],
    }


def _revoked_row(body: Revocation) -> Row:
    """A key that counts for nothing within a scope."""
    shown = format_key_fingerprint(body.key)
    return {"fingerprint": shown, "scope": body.scope, "because": body.because}
