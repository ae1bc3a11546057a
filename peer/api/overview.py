"""What a person wants to see at once: one peer on one screen, the network as stewards signed it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial

from peer.api.states import Concern, Goal, Neighbour, Status
from peer.core.context import Context
from peer.core.rows import Row, moment
from peer.core.share import quick_look
from peer.delivery import own_key
from peer.governance import in_force
from peer.governance.escalations import digest_lines
from peer.governance.goals import charters_in_force, goal_rows
from peer.governance.in_force import authorization
from peer.governance.pinning import root_fingerprint
from peer.governance.refresh import read_marker, read_signed_here
from peer.health import failure_detector
from peer.health.heartbeats import last_tick_at, next_tick_at
from peer.knowledge.mentoring import mentoring
from peer.mail.inbox import look_seconds
from peer.stewards.applicants import Applicant, applicants
from peer.stewards.approvals import open_requests
from peer.stewards.charters import charters_of
from peer.stewards.confirmations import confirmations, describe
from peer.stewards.invitations import Due, due
from peer.stewards.known import gather_documents
from peer.stewards.move_network import not_here
from peer.stewards.proof import halt_row, signed_goals, signed_halts
from peer.stewards.signed_documents import DocumentFolder, first_root
from peer.stewards.signing import Signing, newest_roster
from peer.stewards.words import key_fingerprint
from peer.storage import outages, statistics
from peer.storage.paths import Identity, home_of, identities, refusal
from peer.tasks import overview as tasks
from peer.voting import tally
from peer.voting.proposals import proposals
from protocol import canonical
from protocol.errors import HomeError, ShareError
from protocol.governance.documents import (
    REVOCATION,
    ROSTER,
    SQUAD,
    STEWARD,
    Charter,
    Member,
    Revocation,
    Roster,
)
from protocol.governance.trust import Grant, Trust
from protocol.messages import Escalation, stored_item
from protocol.names import short
from registry import steward_documents
from registry.share import Share

SIGNATURES = "signatures"  # the key of what `signatures` tells


def status(peer: Context) -> Status:
    """Everything about a peer as its home knows it, and whether the shared folder is there now."""
    read_signed_here(peer)
    home, state, holds = peer.home, peer.home.state, authorization(peer)
    ended, now = last_tick_at(peer), peer.clock.wall_ms()
    report, coming = state.data("report"), next_tick_at(peer)
    asked, away, waiting = open_requests(peer), _away(peer), statistics.messages(home.db)
    neighbours = _neighbours(peer, away)
    return Status(
        peer=peer.name,
        address=peer.address,
        network=peer.identity.network,
        root=root_fingerprint(peer.identity.network),
        share=peer.identity.share,
        fingerprint=peer.fingerprint,
        admitted=holds.member is not None,
        left=bool(state.number("left")),
        moved=state.text("moved") is not None,
        paused=state.text("paused") or (refusal(peer.folder) if peer.folder else None),
        halts=tuple(signed_halts(peer)),
        goals=tuple(map(Goal.from_row, signed_goals(peer))),
        hidden_orders=holds.hidden_orders,
        agreed=tuple(one.as_json() for one in tally.agreed(peer).values()),
        epoch=state.epoch,
        ticks=state.number("tick"),
        last_tick=moment(ended) if ended else None,
        last_tick_s=max(now - ended, 0) // 1000 if ended else None,
        last_tick_ms=state.number("last_tick_ms") if ended else None,
        **_ended(peer, ended),
        **away,
        last_report=canonical.decode(report) if report else None,
        next_tick=moment(coming) if coming else None,
        next_tick_s=(coming - now) // 1000 if coming else None,
        unread=home.messages.count(),
        outbox=sum(waiting.values()),
        waiting=waiting,
        quarantined=home.quarantine.count(),
        peers=Counter(row["state"] for row in neighbours),
        neighbours=tuple(map(Neighbour.from_row, neighbours)),
        held=len(home.approvals.open()),
        questions=len(asked),
        votes=_votes(peer),
        notices=(*_unconfirmed(peer), *digest_lines(peer)),
        mentoring=mentoring(peer),
        tasks=home.tasks.counts(),
        tasks_lately=tasks.lately(peer),
        concerns=tuple(map(Concern.from_row, needs(peer))),
    )


def _unconfirmed(peer: Context) -> list[str]:
    """For a steward's mailbox: what is halted although not everybody has heard it."""
    holds = authorization(peer)
    if not holds.is_mailbox or not holds.all_halts or holds.roster is None:
        return []
    scopes = {digest: halt.scope for digest, halt in holds.all_halts.items()}
    called = {of: "the halt" if one == "*" else f"the halt of {one}" for of, one in scopes.items()}
    try:
        heard = confirmations(peer.share, peer.identity.cluster, holds.roster, scopes)
    except ShareError:
        return [f"{halt} cannot be confirmed now" for halt in called.values()]
    return [f"{called[of]} is {describe(one)}" for of, one in heard.items() if one.missing]


def _votes(peer: Context) -> int:
    """Open proposals that wait for this peer's vote; a steward may deny any of them."""
    open_ = [one for one in proposals(peer) if one.state == "open"]
    return len([one for one in open_ if authorization(peer).is_mailbox or peer.name in one.missing])


def _ended(peer: Context, ended: int | None) -> Row:
    """How the last tick ended: ok, halted, paused, failed, unfinished (it runs, or was killed)."""
    state, fault = peer.home.state, None
    result = state.text("last_tick_result") if ended else None
    began = state.number("tick_began")
    if ended is not None and ended > state.number("last_tick_at"):
        result = "ok"  # a program that looks after its log by itself has run it
    elif result is not None:
        fault = state.text("last_tick_fault") or None
    if began > (ended or 0):
        result, fault = "unfinished", f"it began at {moment(began)} and has not ended"
    return {"last_tick_result": result, "last_tick_fault": fault}


def others(peer: Context) -> list[Neighbour]:
    """The other members, and how they seemed at the last tick."""
    return [Neighbour.from_row(row) for row in _neighbours(peer, _away(peer))]


def _neighbours(peer: Context, away: Row) -> list[Row]:
    rows = failure_detector.table(peer, authorization(peer))
    if away["away_since"]:  # whoever cannot look cannot say that somebody lives
        return [row | {"state": "unknown"} if row["state"] == "alive" else row for row in rows]
    return rows


def _away(peer: Context) -> Row:
    """Since when the shared folder cannot be used, and why, by the home or a short look."""
    outage = outages.current(peer.home.state)
    since, fault = (outage.since_ms, outage.fault) if outage else (None, None)
    if outage is None:
        try:
            read_marker(peer, hasty=True)
        except ShareError as error:
            since, fault = peer.clock.wall_ms(), str(error)
    return {"away_since": moment(since) if since else None, "away_fault": fault}


def needs(peer: Context) -> list[Row]:
    """What waits for a person: who wants to be let in, a signature, a yes, and all concerns."""
    read_signed_here(peer)
    now = peer.clock.wall_ms()
    to_sign = [row for one in _stewards(peer) for row in signatures(*one, peer.share, now)]
    return [*_admissions(peer), *to_sign, *open_requests(peer), *tasks.needs(peer), *concerns(peer)]


def signatures(folder: str, steward: Identity, share: Share, now_ms: int) -> list[Row]:
    """That documents wait for signatures: urgent where one is that of the steward in `folder`."""
    row = {"key": SIGNATURES, "level": "warn", "since": moment(now_ms), "from": steward.name}
    try:
        if not quick_look(lambda: any(steward_documents.parts(share)), look_seconds):
            return []
        from peer.stewards.cosigning import waiting  # most networks have one steward

        archive = DocumentFolder(folder)
        kept, first = list(archive.everything()), first_root(archive, steward.network)
        found = quick_look(lambda: waiting(gather_documents(kept, share, first, now_ms), now_ms))
    except (ShareError, HomeError):
        text = "whether documents wait for signatures is not known"
        return [row | {"text": text, "mend": "`peer charter waiting` shows them, or why not"}]
    # By name as well: the home takes up a new key only at the steward's next command.
    mine = [one for one in found if steward.name in one.lacking.names or one.lacks(steward.key)]
    names = [steward.name] if mine else sorted({n for one in found for n in one.lacking.names})
    if not names:
        return []
    count = len(mine or found)
    many = "1 document waits" if count == 1 else f"{count} documents wait"
    row |= {
        "level": "human" if mine else "warn",
        "text": f"{many} for the signature of {', '.join(names)}",
        "mend": "`peer charter sign`" if mine else "tell them; `peer charter waiting` shows it",
        "since": moment(min(one.document.body.at for one in mine or found)),
    }
    return [row]


def _stewards(peer: Context) -> list[tuple[str, Identity]]:
    """The steward of this home whose mailbox this is, with its folder; none for other peers."""
    if peer.folder is None or not authorization(peer).is_mailbox:
        return []
    return [
        (folder, steward)
        for folder, steward in identities(home_of(peer.folder), "stewards", peer.name, faults=[])
        if (steward.name, steward.network) == (peer.name, peer.identity.network)
    ]


def _admissions(peer: Context) -> list[Row]:
    """To a steward's mailbox, who waits to be admitted; to such a peer, that it does."""
    holds = authorization(peer)
    told = peer.home.state.some("left", "moved", "paused") or own_key.lost_key(peer)
    if holds.member is None and not told:
        mend = f"a steward runs `{own_key.admission(peer)}`"
        return [_waits(peer, peer.name, f"{peer.name} is not admitted yet", mend, 0)]
    if not holds.is_mailbox or holds.roster is None:
        return []
    look = partial(_entrants, peer, holds.roster, _stewards(peer))
    try:
        found, invited = quick_look(look, look_seconds)
    except ShareError:
        return []  # that it is away is said elsewhere
    rows = [_waits(peer, one.name, one.text, one.mend, one.since, one.level) for one in invited]
    # Who still has its old key tells of the new one itself; a machine that was lost cannot.
    said = [one["mend"] for one in _told(peer) if one["key"].endswith(":rekey")]
    coded = {one.name for one in invited}
    return [
        _applies(peer, one)
        for one in found
        if not (one.member and (one.name in coded or any(one.command in text for text in said)))
    ] + rows


def _applies(peer: Context, one: Applicant) -> Row:
    text = f"somebody asks to be {one.name}, with the new key {one.fingerprint}"
    mend = f"if its owner says the same: `{one.command}`"
    if not one.member:
        text = f"{one.name} waits to be admitted, with the key {one.fingerprint}"
        mend += "; for a link, the line with --link that its owner was shown"
    return _waits(peer, one.name, text, mend, one.at)


def _entrants(
    peer: Context, roster: Roster, stewards: list[tuple[str, Identity]]
) -> tuple[list[Applicant], list[Due]]:
    """Who asks to be admitted, and whom the steward of this home invited and has to sign for."""
    now = peer.clock.wall_ms()
    return applicants(peer.share, peer.identity, roster), [
        one for folder, _ in stewards for one in due(folder, peer.share, peer.identity, roster, now)
    ]


def _waits(peer: Context, name: str, text: str, mend: str, at: int, level: str = "human") -> Row:
    since = moment(at or peer.clock.wall_ms())
    return {
        "key": f"admit:{name}", "level": level, "text": text, "mend": mend, "since": since,
        "from": peer.name,
    }  # fmt: skip


def concerns(peer: Context) -> list[Row]:
    """What waits for a human first, then what only should be known; my own first, oldest first.

    In a steward's mailbox also what peers told it, and have not called off since.
    """
    mine = [
        {
            "key": c.key, "level": c.level, "text": c.text, "mend": c.mend,
            "since": moment(c.since), "from": _teller(peer, c.author),
        }
        for c in peer.home.concerns.all()
    ]  # fmt: skip
    found = [*mine, *_told(peer)]
    return sorted(
        found, key=lambda row: (row["level"] != "human", row["from"] != peer.name, row["since"])
    )


def _teller(peer: Context, author: str | None) -> str:
    return peer.name if author is None else short(author, peer.identity.cluster)


def _told(peer: Context) -> list[Row]:
    """What peers told a steward's mailbox, in their words, each with the name of who says so."""
    rows = []
    for matter in peer.home.escalations.all(Escalation.kind):
        message = peer.home.messages.get(matter.item)
        item = stored_item(message.data, understood=bool(message.understood))
        if matter.over or not isinstance(item.body, Escalation):
            continue
        author, body = peer.bare(item.head.author), item.body
        row = {
            "key": f"{author}:{body.key}",
            "level": "human" if body.level == "human" else "warn",
            "text": f"{author}: {' '.join(body.text.split())}",
            "mend": f"{author} suggests: {' '.join(body.mend.split())}",
            "since": moment(message.stored_at),
            "from": author,
            "times": body.times,
            "id": item.id,
        }
        rows.append(row)
    return rows


def network_of_peer(peer: Context) -> Row:
    """The network as the home of a peer knows it since its last tick."""
    holds = authorization(peer)
    charters = charters_in_force(peer.home, peer.identity.network)
    halts = [halt_row(halt) for halt in holds.all_halts.values()]
    revoked = [
        _revoked_row(in_force.body_of(Revocation, stored.data))
        for stored in peer.home.documents.all(REVOCATION)
    ]
    found = _network(peer.identity, holds.trust, holds.roster, charters, halts, revoked)
    behind, roster, me = None, holds.roster, peer.identity
    if roster and roster.share and roster.share in (me.followed, me.share):
        earlier = (in_force.body_of(Roster, one.data) for one in peer.home.documents.all(ROSTER))
        with suppress(ShareError):  # what a home knows can be told without it
            behind = quick_look(partial(not_here, peer.share, roster, earlier))
    return found | {"behind": behind}


def network_of_steward(signing: Signing) -> Row:
    """The network as the shared folder shows it now and the steward remembers it."""
    known, current = signing.known(), newest_roster(signing)
    assert isinstance(current.body, Roster)
    members = in_force.without_void_keys(known.trust, current.body)
    halts = known.ruling.halts
    scopes = {digest: halt.scope for digest, halt in halts.items()}
    scopes |= {one.digest: "*" for one in known.documents.of(REVOCATION)}
    heard = confirmations(signing.share, signing.identity.cluster, members, scopes)
    rows = [halt_row(halt) | heard[digest].as_json() for digest, halt in halts.items()]
    revoked = [
        _revoked_row(one.body) | heard[one.digest].as_json()
        for one in known.documents.of(REVOCATION)
        if isinstance(one.body, Revocation)
    ]
    found = _network(signing.identity, known.trust, members, charters_of(known), rows, revoked)
    waiting = applicants(signing.share, signing.identity, members)
    held = sorted(known.documents.held(), key=lambda one: -one.number)
    bodies = (known.documents[one.digest].body for one in held if one.type == ROSTER)
    earlier = (one for one in bodies if isinstance(one, Roster))
    return found | {
        "behind": not_here(signing.share, members, earlier) if members.share else None,
        "waiting": [
            {"name": one.name, "fingerprint": one.fingerprint, "admit": one.command}
            for one in waiting
        ],
    }


def _network(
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
        "root": root_fingerprint(identity.network),
        "cluster": identity.cluster,
        "share": identity.share,
        "stewards": [
            {"name": steward.name, "fingerprint": key_fingerprint(steward.key)}
            for steward in trust.root.stewards
        ],
        "root_version": trust.root.version,
        "root_until": moment(trust.root.until) if trust.root.until else None,
        "rights": [_right_row(trust, grant) for grant in trust.grants],
        "charter": next((one.version for one in charters if one.scope == "*"), None),
        "goals": goal_rows(charters),
        "roster": members.version if members else None,
        "members": [_member_row(one) for one in listed if STEWARD not in one.roles],
        "mailboxes": [_member_row(one) for one in listed if STEWARD in one.roles],
        "halts": sorted(halts, key=lambda row: str(row["at"])),
        "revoked": sorted(revoked, key=lambda row: str(row["fingerprint"])),
    }


def _right_row(trust: Trust, grant: Grant) -> Row:
    """Who may sign what; those who were revoked there are left out."""
    sound = [key for key in grant.keys if not (grant.depth and trust.is_void(key, grant.scope))]
    return {
        "role": grant.role,
        "scope": grant.scope,
        "stewards": sorted(trust.name_of(key) for key in sound),
        "threshold": grant.threshold,
        "delegated": grant.depth > 0,
        "members_max": grant.members_max if grant.depth else None,
        "until": moment(grant.until) if grant.until else None,
    }


def _member_row(member: Member) -> Row:
    active = [key_fingerprint(known.key) for known in member.keys if known.state == "active"]
    return {
        "name": member.name,
        "active": member.active,
        "fingerprint": active[0] if active else None,
        "keys": len(member.keys),
        "reused": member.reused,
        "squads": [one.removeprefix(SQUAD) for one in member.roles if one.startswith(SQUAD)],
    }


def _revoked_row(body: Revocation) -> Row:
    """A key that counts for nothing within a scope."""
    shown = key_fingerprint(body.key)
    return {"fingerprint": shown, "scope": body.scope, "because": body.because}
