"""What the members agreed on: counting ballots, taking over certificates, telling of who cheats.

Rules: who decides on what say `peer.voting.electorate`; certificates by a roster that an earlier
version of the same charter named are taken over, too, so that nobody misses what was agreed on
before it changed. A certificate that was taken stays; a steward's no makes its slot void. All of it
follows from what the home holds, so a tick that dies begins it anew. `soma_protocol.voting` decides.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from typing import Any, NamedTuple

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.governance.policy import MAX_AUTO_SENDS_PER_HOUR
from peer.storage import statistics
from peer.storage.votes import StoredCertificate
from peer.voting.electorate import (
    VotableKey,
    get_compromised_keys,
    get_electors,
    get_vetoed_hashes,
    get_votable_keys,
)
from soma_protocol import HOUR_MS, canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.messages import Certificate, ItemHead, build_item, id_of_hash, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.voting import (
    Choice,
    Electorate,
    SignedBallot,
    Slot,
    build_certificate,
    encode_ballot,
    find_double_votes,
    find_effective_decision,
    get_choice,
    get_slot,
    next_version,
    resolve_decisions,
    verify_certificate,
)

# A certificate in force is published anew before feeds drop it (AGE-2), by one peer after another.
MIN_REPUBLISH_DAYS = 45
REPUBLISH_SPREAD_DAYS = 40
MAX_CERTIFICATES_PER_TICK = 256  # at claims of one key, in one tick
DOUBLE_VOTE = "double-vote"


class AgreedValue(NamedTuple):
    """What holds for a key; `proposal` is the hash of the item that proposed it."""

    key: str
    value: str
    version: int
    roster: int
    proposal: str

    def to_json(self) -> dict[str, Any]:
        """What `peer status --json` prints of it."""
        return self._asdict() | {"proposal": id_of_hash(self.proposal)}


# --------------------------------------------------------------------------------- what holds


def get_decided_slots(peer: Context) -> dict[Slot, Choice | None]:
    """What was decided in each slot; None where it is void."""
    certified = [(one.slot, one.choice) for one in peer.home.votes.list_certificates()]
    return resolve_decisions(certified, get_vetoed_hashes(peer))


def get_agreed_values(peer: Context) -> dict[str, AgreedValue]:
    """What holds now of each key that may be voted on, and was."""
    if not statistics.has_any_vote(peer.home.db):
        return {}
    known = get_decided_slots(peer)
    found = {}
    for key, poll in get_votable_keys(peer).items():
        sound = {
            s: c
            for s, c in known.items()
            if s.roster in poll.rosters and _has_current_electors(peer, s)
        }
        holds = find_effective_decision(sound, key, poll.roster)
        if holds is not None:
            slot, choice = holds
            found[key] = AgreedValue(key, choice.value, slot.version, slot.roster, choice.proposal)
    return found


def _has_current_electors(peer: Context, slot: Slot) -> bool:
    """Whether those who decided are still the ones who do by the roster of that number."""
    electors = get_electors(peer, slot.roster)
    return electors is not None and electors.digest == slot.members


def get_open_version(peer: Context, votable: VotableKey) -> int:
    """The version of a key that is to be decided next; 1 while it is not known who decides."""
    if votable.electors is None:
        return 1
    return next_version(
        votable.electors, votable.key, get_decided_slots(peer), get_vetoed_versions(peer, votable)
    )


def get_vetoed_versions(peer: Context, votable: VotableKey) -> frozenset[int]:
    """The versions in which a steward denied a proposal."""
    no = get_vetoed_hashes(peer)
    return frozenset(
        one.version
        for one in peer.home.votes.list_proposals()
        if (one.key, one.roster) == (votable.key, votable.roster) and one.hash in no
    )


# ----------------------------------------------------------------------------------- each tick


def tally_votes(peer: Context) -> list[str]:
    """Take over what others certified, certify what has enough ballots; returns problems."""
    if not statistics.has_any_vote(peer.home.db):
        return []
    problems: list[str] = []
    for poll in get_votable_keys(peer).values():
        problems += _adopt_certificates(peer, poll)
        if poll.electors is not None:
            _certify_decided_slots(peer, poll, poll.electors)
            problems += _report_double_votes(peer, poll, poll.electors)
        _republish_certificate(peer, poll)
    problems += _report_conflicting_certificates(peer)
    _resolve_double_vote_notices(peer)
    return problems


def _adopt_certificates(peer: Context, votable: VotableKey) -> list[str]:
    """Certificates that others published; what has no roster here yet waits."""
    problems = []
    for item_id, version in peer.home.votes.list_unverified_certificates(
        votable.key, votable.rosters
    )[:MAX_CERTIFICATES_PER_TICK]:
        electors = get_electors(peer, version)
        if electors is None:
            continue
        fault = _adopt_certificate(peer, item_id, electors)
        if fault is not None:
            problems.append(f"certificate {item_id[:8]} proves nothing: {fault}")
            with peer.home.transaction():
                peer.home.votes.delete_unverified_certificate(item_id)
    return problems


def _adopt_certificate(peer: Context, item_id: str, electors: Electorate) -> str | None:
    if peer.home.erasures.get_item_hash(item_id) is None:
        return "it is not there any more"
    item = load_stored_item(peer.home.messages.get(item_id).data, understood=True)
    assert isinstance(item.body, Certificate)
    data = canonical.encode(wire.dump(item.body))
    casts = tuple[SignedBallot, ...]()
    if data not in [one.data for one in peer.home.votes.list_certificates()]:
        try:
            casts = verify_certificate(item.body, peer.identity.network, electors)
        except RuleError as error:
            return f"{error} ({item.head.author})"
    with peer.home.transaction():
        _store_certificate(peer, item_id, item.body, casts)
    return None


def _store_certificate(
    peer: Context, item_id: str, certificate: Certificate, casts: Iterable[SignedBallot]
) -> None:
    votes = peer.home.votes
    slot = get_slot(certificate)
    data = canonical.encode(wire.dump(certificate))
    votes.accept_certificate(item_id, slot, get_choice(certificate), data, peer.home.state.age_days)
    votes.add_ballots(casts, item_id)  # who signed here and something else as well shows itself


def _certify_decided_slots(peer: Context, votable: VotableKey, electors: Electorate) -> None:
    """Publish what has enough ballots here, once for each slot."""
    votes = peer.home.votes
    shut = get_vetoed_versions(peer, votable)
    lost = get_compromised_keys(peer, electors)
    first = get_open_version(peer, votable)
    for version in votes.list_versions(votable.key, electors.roster, electors.digest):
        if version < first or version in shut or not _may_publish(peer):
            continue
        slot = electors.make_slot(votable.key, version)
        casts = votes.list_ballots(slot)
        certificate = build_certificate(electors, slot, casts, lost)
        if certificate is not None and certificate.proposal not in get_vetoed_hashes(peer):
            with peer.home.transaction():
                _store_certificate(peer, _publish_certificate(peer, certificate), certificate, ())


def _may_publish(peer: Context) -> bool:
    since = peer.clock.wall_ms() - HOUR_MS
    return peer.home.sent.count_automatic(ALL, since) < MAX_AUTO_SENDS_PER_HOUR


def _publish_certificate(peer: Context, certificate: Certificate) -> str:
    """The certificate goes into my feed; inside a transaction. Returns the id of its item."""
    about = id_of_hash(certificate.proposal)
    head = ItemHead(
        author=peer.address,
        kind=certificate.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        depth=1,
        re=about,
        thread=about,
    )
    item = build_item(head, certificate)
    peer.home.sent.add([item], ALL, peer.clock.wall_ms())
    return item.id


def _republish_certificate(peer: Context, votable: VotableKey) -> None:
    """What holds must stand in some feed, so that those who come later learn it."""
    holds = get_agreed_values(peer).get(votable.key)
    for one in peer.home.votes.list_certificates() if holds is not None else ():
        here = (one.slot.key, one.slot.version, one.slot.roster, one.choice.proposal)
        mine = holds is not None and here == (
            votable.key,
            holds.version,
            holds.roster,
            holds.proposal,
        )
        if not mine or one.data is None or not _may_publish(peer):
            continue
        if peer.home.state.age_days - one.day >= _get_republish_days(peer, one):
            certificate = wire.trusted(Certificate, canonical.decode(one.data))
            with peer.home.transaction():
                _publish_certificate(peer, certificate)
                peer.home.votes.mark_republished(one.item, peer.home.state.age_days)


def _get_republish_days(peer: Context, certified: StoredCertificate) -> int:
    """Each peer has a day of its own; who sees it published by another one waits anew."""
    drawn = sha256(f"{peer.address} {certified.item}".encode()).digest()
    return MIN_REPUBLISH_DAYS + int.from_bytes(drawn[:2], "big") % REPUBLISH_SPREAD_DAYS


# -------------------------------------------------------------------------------- who cheats


def get_evidence_key(ballot: SignedBallot) -> str:
    """What the evidence of a double vote is kept under."""
    slot = ballot.slot
    return f"{ballot.voter} {slot.key} {slot.roster} {slot.version}"


def _report_double_votes(peer: Context, votable: VotableKey, electors: Electorate) -> list[str]:
    problems = []
    for version in peer.home.votes.list_versions(votable.key, electors.roster, electors.digest):
        slot = electors.make_slot(votable.key, version)
        found = find_double_votes(electors, slot, peer.home.votes.list_ballots(slot))
        for name, pair in found.items():
            problem = _report_double_vote(peer, name, pair)
            problems += [problem] if problem else []
    return problems


def _report_double_vote(peer: Context, name: str, pair: list[SignedBallot]) -> str | None:
    address = peer.full_address(name)
    by = get_evidence_key(pair[0])
    slot = pair[0].slot
    if (DOUBLE_VOTE, by) in [
        (one.kind, one.key) for one in peer.home.misbehaviour.list_for_peer(address)
    ]:
        return None
    proof = b"\n".join(encode_ballot(one, peer.identity.network) for one in pair)
    text = (
        f"{name} signed two ballots on {slot.key} (version {slot.version}) that cannot both stand;"
        " none of its ballots there counts"
    )
    mend = f"ask who owns {name}; `peer vote list --all --json` has both ballots as a proof"
    now = peer.clock.wall_ms()
    with peer.home.transaction():
        peer.home.misbehaviour.add(address, DOUBLE_VOTE, by, proof, now)
        peer.home.notices.open(f"{DOUBLE_VOTE}:{by}", "human", text, mend, now)
    return text


def _report_conflicting_certificates(peer: Context) -> list[str]:
    """Two certificates in one slot: a person hears once who signed both."""
    by_slot: dict[Slot, list[StoredCertificate]] = {}
    for one in peer.home.votes.list_certificates():
        by_slot.setdefault(one.slot, []).append(one)
    problems = []
    for slot, rivals in by_slot.items():
        key = f"certificates:{slot.key}:{slot.roster}:{slot.version}"
        if len(rivals) < 2 or key in {concern.key for concern in peer.home.notices.list_open()}:
            continue
        names = (
            ", ".join(_find_double_signers(peer, slot, rivals))
            or "a third of the members, at least,"
        )
        text = (
            f"two values were agreed on for {slot.key} as version {slot.version}: {names} signed"
            " both; neither holds, and what was agreed on before does"
        )
        mend = "ask who owns them, let a steward take their keys out, and propose anew"
        with peer.home.transaction():
            peer.home.notices.open(key, "human", text, mend, peer.clock.wall_ms())
        problems.append(text)
    return problems


def _find_double_signers(
    peer: Context, slot: Slot, conflicting: list[StoredCertificate]
) -> list[str]:
    electors = get_electors(peer, slot.roster)
    if electors is None or electors.digest != slot.members:
        return []
    signed: dict[str, int] = {}
    for one in conflicting:
        if one.data is not None:
            certificate = wire.trusted(Certificate, canonical.decode(one.data))
            casts = verify_certificate(certificate, peer.identity.network, electors)
            for name in {electors.name_by_key[ballot.voter] for ballot in casts}:
                signed[name] = signed.get(name, 0) + 1
    return sorted(name for name, times in signed.items() if times > 1)


def _resolve_double_vote_notices(peer: Context) -> None:
    """A voter whose key acts no more need not be asked about."""
    members = get_authorization(peer).roster
    keys = {
        k.key for m in (members.members if members else ()) for k in m.keys if k.state == "active"
    }
    over = [
        concern.key
        for concern in peer.home.notices.list_open()
        if concern.key.startswith(f"{DOUBLE_VOTE}:")
        and concern.key.partition(":")[2].partition(" ")[0] not in keys
    ]
    if over:
        with peer.home.transaction():
            for key in over:
                peer.home.notices.resolve(key, peer.clock.wall_ms())
