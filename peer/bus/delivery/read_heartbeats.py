"""Read and verify the heartbeats of the other members of the cluster.

An unchanged file costs one read and no verification. A stale heartbeat is ignored: sequence numbers
never decrease within an epoch, and an ended epoch never returns.

During a key rotation, a heartbeat's private fields can be omitted or need a key that has not
arrived. The last known values then stay, and the file is read again once the key is there (HB-10).

If a member runs another minor version, a problem names the machine to upgrade (FORMAT-31).
"""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import chain
from operator import attrgetter
from typing import Any

from peer.bus.delivery import remote_epochs, spending
from peer.bus.delivery.heartbeat_age import date_heartbeat, measure_heartbeat_age_ms
from peer.bus.delivery.heartbeat_sections import (
    CAPACITY_SECTION,
    load_sections,
    validate_sections,
)
from peer.bus.delivery.pool_heartbeats import restrict_heartbeat, unwrap_key
from peer.bus.delivery.store_pages import freeze_stream, record_fork
from peer.home import version
from peer.home.clock import ClockReading, read_clock
from peer.home.encryption.keyring import find_cluster_key
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.quarantine import to_rule_violation
from peer.home.storage.neighbours import Neighbour
from peer.home.tick_report import TickReport
from peer.trust.governance import quotas, refresh, withheld
from peer.trust.governance.authorization import Authorization, get_authorization
from soma_protocol import canonical, wire
from soma_protocol.encrypted_fields import decrypt_heartbeat, read_heartbeat_key_id
from soma_protocol.errors import MissingError, RuleError, ShareError
from soma_protocol.failure_detector import classify_liveness, update_mean_interval
from soma_protocol.governance.documents import ORDER, SUPERSEDED_STATES, Member
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL, Stream
from soma_protocol.peer_documents import LIFECYCLES, Heartbeat, verify_heartbeat
from soma_protocol.records import NamedTuple
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.drive.access import get_drive
from soma_registry.interface import content_digest

_get_heads = attrgetter("heads")
OTHER_VERSION = "other_version"  # The kind of problem. Its subject is the member's name.


class _Reading(NamedTuple):
    """A verified heartbeat, and its value of `Neighbour.missing_key_id`."""

    heartbeat: Heartbeat
    missing_key_id: bytes | None


def read_member_heartbeats(
    peer: LocalPeer, authorization: Authorization, report: TickReport
) -> list[str]:
    """Read all members' heartbeats, and fetch any steward documents that they announce.

    Args:
        peer: The local peer.
        authorization: The effective roster.
        report: Receives the quarantine count and any problems.

    Returns:
        The short names of the members that have a new heartbeat.
    """
    names = authorization.active_members
    if get_worker_pool(peer.name):  # Workers do not deal with each other.
        names = frozenset(name for name in names if not get_worker_pool(name))
    changed = _read_heartbeats(peer, authorization, names, report)
    # A heartbeat can announce the very roster that holds its key.
    if unlocked := frozenset(row.name for row in changed if _has_key_arrived(peer, row)):
        _read_heartbeats(peer, get_authorization(peer), unlocked, report)
    report.problems += report_versions(peer, names)
    return [neighbour.name for neighbour in changed]


def _has_key_arrived(peer: LocalPeer, neighbour: Neighbour) -> bool:
    return bool(neighbour.missing_key_id and find_cluster_key(peer, neighbour.missing_key_id))


def _read_heartbeats(
    peer: LocalPeer, authorization: Authorization, names: frozenset[str], report: TickReport
) -> list[Neighbour]:
    """Read the heartbeats of some members, and return the rows that have changed."""
    updates = _fetch_changed_heartbeats(peer, authorization, names)
    if not updates:
        return []
    now = read_clock(peer.clock)
    heartbeats: list[Heartbeat] = []
    changed: list[Neighbour] = []
    with peer.home.transaction(durable=False):
        private_fields = _PrivateFieldWriter(peer)
        for member, data, neighbour in updates:
            if isinstance(data, bytes):
                reading = _verify_heartbeat(peer, member, data, neighbour, report)
                if reading is not None:
                    heartbeats.append(reading.heartbeat)
                    _apply_feed_head(peer, reading.heartbeat, data)
                    compare_version(peer, member, reading.heartbeat)
                    private_fields.store(member.name, reading, neighbour)
                    changed.append(
                        _build_neighbour(peer, member.name, reading, data, neighbour, now)
                    )
            elif isinstance(data, ShareError) and not isinstance(data, MissingError):
                _report_unreadable(peer, member.name, data, report)
        unknown = withheld.find_unknown_heads(
            peer, [*chain.from_iterable(map(_get_heads, heartbeats))]
        )
        if unknown or peer.home.documents.list_by_type(ORDER):
            _store_confirmed_orders(peer, heartbeats)
        if not unknown:
            peer.home.neighbours.put(changed)
    if unknown:
        # Fetch before storing the heartbeats, so that a crash in between does not lose the heads.
        _fetch_announced_documents(peer, unknown, heartbeats, report)
        with peer.home.transaction(durable=False):
            peer.home.neighbours.put(changed)
    return changed


class _PrivateFieldWriter:
    """Stores the sections and spending of heartbeats, within one transaction."""

    def __init__(self, peer: LocalPeer) -> None:
        self._peer = peer
        self._with_spending = set(spending.list_reporters(peer))
        self._sections = [
            (field, section, set(section.list_stored(peer)))
            for field, section in load_sections().items()
        ]
        self._compared: set[bytes] = set()  # Peers that tick in step witness the same pages.

    def store(self, name: str, reading: _Reading, previous: Neighbour | None) -> None:
        peer = self._peer
        heartbeat = reading.heartbeat
        is_readable = reading.missing_key_id is None
        if not is_readable and heartbeat.lifecycle != "left":
            return
        if heartbeat.witnessed_header is not None:
            _check_witnessed_page(peer, heartbeat.witnessed_header, self._compared)
        for field, section, stored_names in self._sections:
            value = (heartbeat.extra_fields or {}).get(field)
            if value or name in stored_names:
                section.store(peer, value, heartbeat, previous)
        if is_readable and (heartbeat.spending or name in self._with_spending):
            spending.store_remote_report(peer, name, heartbeat)


def _is_same_heartbeat(neighbour: Neighbour, heartbeat: Heartbeat) -> bool:
    return neighbour.seq == heartbeat.seq and neighbour.epoch == heartbeat.epoch


def _store_confirmed_orders(peer: LocalPeer, heartbeats: list[Heartbeat]) -> None:
    """Record the halts, pauses and resumes that the members have."""
    state = peer.home.state
    for heartbeat in heartbeats:
        key = state_keys.CONFIRMED_ORDERS[peer.short_name(heartbeat.author)]
        orders = " ".join(_list_announced_orders(heartbeat))
        if orders == (state.get(key) or ""):
            continue
        if orders:
            state.put(key, orders)
        else:
            state.delete(key)


def _list_announced_orders(heartbeat: Heartbeat) -> list[str]:
    """Return the distinct digests of the orders that a heartbeat's author claims to have."""
    heads = [head.get("signed") for head in heartbeat.heads]
    orders = [
        head for head in heads if isinstance(head, dict) and head.get("document_type") == ORDER
    ]
    return sorted({str(head.get("hash"))[:64] for head in orders})


def _fetch_changed_heartbeats(
    peer: LocalPeer, authorization: Authorization, names: frozenset[str]
) -> list[tuple[Member, bytes | ShareError | None, Neighbour | None]]:
    """Return each member whose file has changed, its content or error, and the previous record."""
    active = (authorization.active_members & names) - {peer.name}
    all_members = authorization.roster.members if authorization.roster else ()
    members = [member for member in all_members if member.name in active]
    neighbours = peer.home.neighbours.all()
    previous_rows = [neighbours.get(member.name) for member in members]
    digests = [
        None if neighbour is None or _has_key_arrived(peer, neighbour) else neighbour.digest
        for neighbour in previous_rows
    ]
    results = peer_folder.fetch_heartbeats(peer.share, [member.name for member in members], digests)
    return [
        update
        for update in zip(members, results, previous_rows, strict=True)
        if update[1] is not None
    ]


def _verify_heartbeat(
    peer: LocalPeer, member: Member, data: bytes, previous: Neighbour | None, report: TickReport
) -> _Reading | None:
    """Return a heartbeat if it is genuine, and new or newly readable. Quarantine an invalid one."""
    address = peer.full_address(member.name)
    try:
        heartbeat = validate_sections(verify_heartbeat(data, peer.identity.network, address))
        state = member.get_key_state(heartbeat.key)
        if state in SUPERSEDED_STATES:
            return None  # It predates a key rotation or a takeover, so it is merely stale.
        if state != "active":
            raise RuleError(
                "HB-4", f"the signing key is not an active key of {address} in the roster"
            )
        reading = _decrypt_if_possible(peer, heartbeat)
        if member.pool:
            reading = reading._replace(heartbeat=restrict_heartbeat(reading.heartbeat))
    except RuleError as error:
        _quarantine_heartbeat(peer, member.name, data, error, report)
        return None
    if previous is not None and previous.epoch == heartbeat.epoch:
        is_same = heartbeat.seq == previous.seq and previous.digest in (b"", content_digest(data))
        return reading if is_same or heartbeat.seq > previous.seq else None
    if heartbeat.epoch in remote_epochs.get_ended_epochs(peer, address):
        remote_epochs.record_ended_epoch_heartbeat(peer, heartbeat)
        return None
    remote_epochs.clear_ended_epoch_problem(peer, address)
    if previous is not None:
        # A new epoch ends the previous one even if a lost database cannot list it.
        remote_epochs.record_ended_epochs(peer, address, (previous.epoch,))
        peer.home.state.put(state_keys.RECEIPT_RECHECK[address], heartbeat.epoch)
    remote_epochs.record_ended_epochs(peer, address, heartbeat.earlier_epochs)
    return reading


def _decrypt_if_possible(peer: LocalPeer, heartbeat: Heartbeat) -> _Reading:
    """Decrypt a heartbeat's private fields; raise RuleError if their author made them invalid."""
    if not peer.is_encrypted:
        return _Reading(heartbeat, None)
    key_id = read_heartbeat_key_id(heartbeat)
    if heartbeat.wrapped_keys is None:
        key = find_cluster_key(peer, key_id) if key_id else None
    else:
        key = unwrap_key(peer, heartbeat.author, heartbeat.wrapped_keys)
        key_id = b""  # No roster will bring this key.
    if key is None:
        return _Reading(heartbeat, key_id)
    return _Reading(validate_sections(decrypt_heartbeat(heartbeat, key)), None)


def _quarantine_heartbeat(
    peer: LocalPeer, name: str, data: bytes, error: RuleError, report: TickReport
) -> None:
    """Quarantine an invalid heartbeat, and report it the first time only."""
    path = layout.heartbeat_path(name)
    quarantine = peer.home.quarantine
    if quarantine.contains(path, data):
        return
    now_ms = peer.clock.wall_ms()
    tick = peer.home.state.get(state_keys.TICK)
    if quarantine.add_unless_incomplete(path, data, error, tick, now_ms, peer.full_address(name)):
        report.quarantined += 1
        report.problems.append(f"{path}: {error}")


def _report_unreadable(peer: LocalPeer, name: str, error: ShareError, report: TickReport) -> None:
    """Report a heartbeat file that is oversized, special or unreadable, on every tick."""
    path = layout.heartbeat_path(name)
    violation = to_rule_violation(error)
    report.problems.append(str(error) if violation is None else f"{path}: {violation}")
    if violation is not None:
        report.quarantined += peer.home.quarantine.add(
            path, b"", violation, peer.clock.wall_ms(), author=peer.full_address(name)
        )


def _build_neighbour(
    peer: LocalPeer,
    name: str,
    reading: _Reading,
    data: bytes,
    previous: Neighbour | None,
    now: ClockReading,
) -> Neighbour:
    """Build the neighbour row for a new heartbeat, updating the mean tick interval."""
    heartbeat, missing_key_id = reading
    work = _encode_section((heartbeat.extra_fields or {}).get(CAPACITY_SECTION))
    agent = _encode_section(heartbeat.agent)
    if previous is not None and missing_key_id is not None:
        work, agent = previous.work, previous.agent
    if previous is not None and _is_same_heartbeat(previous, heartbeat):
        return previous._replace(
            digest=content_digest(data), work=work, agent=agent, missing_key_id=missing_key_id
        )
    mean_ms = 0 if previous is None else previous.mean_interval_ms
    if (
        previous is not None
        and previous.epoch == heartbeat.epoch
        and previous.tick < heartbeat.tick
    ):
        interval_ms = measure_heartbeat_age_ms(previous, now) // (heartbeat.tick - previous.tick)
        # An outage is not a normal interval, and would distort the mean for days.
        if classify_liveness(interval_ms, previous.next_tick_ms, mean_ms) != "dead":
            mean_ms = update_mean_interval(mean_ms, interval_ms)
    has_mail = int(peer.name in heartbeat.pending_recipients)
    state = previous.state if previous else "unknown"
    return Neighbour(
        name,
        content_digest(data),
        heartbeat.epoch,
        heartbeat.seq,
        heartbeat.tick,
        heartbeat.at,
        heartbeat.lifecycle if heartbeat.lifecycle in LIFECYCLES else "other",
        heartbeat.next_tick_ms,
        mean_ms,
        now.boot_id,
        now.monotonic_ms,
        now.wall_ms,
        has_mail,
        state,
        work,
        *date_heartbeat(peer, heartbeat, previous, now),
        missing_key_id,
        agent,
    )


def _encode_section(section: object) -> str:
    return "" if section is None else canonical.encode(wire.dump(section)).decode()


def _apply_feed_head(peer: LocalPeer, heartbeat: Heartbeat, data: bytes) -> None:
    """Record an announced feed head, and freeze the feed if the stored page differs (STREAM-8)."""
    if heartbeat.feed is None:
        return
    received = peer.home.received
    stream_key = Stream(heartbeat.author, heartbeat.key, heartbeat.feed.epoch, ALL)
    seq, digest, floor = received.get_announced_head(stream_key)
    is_same_head = (seq, digest) == (heartbeat.feed.seq, heartbeat.feed.hash)
    if is_same_head and heartbeat.feed.floor <= floor:
        return
    stream = received.ensure_stream(
        stream_key,
        epoch_ended=heartbeat.feed.epoch in remote_epochs.get_ended_epochs(peer, heartbeat.author),
    )
    received.raise_floor(stream, min(heartbeat.feed.floor, heartbeat.feed.seq))
    received.set_announced_head(stream, heartbeat.feed.seq, heartbeat.feed.hash)
    stored = received.get_page(stream.row_id, heartbeat.feed.seq)
    if stored is not None and stored.hash != heartbeat.feed.hash and not stream.frozen:
        proof = stored.signed_header + b"\n" + data
        peer.home.misbehaviour.add(
            heartbeat.author, "false-head", heartbeat.key, proof, peer.clock.wall_ms()
        )
        freeze_stream(peer, stream, "STREAM-8", heartbeat.feed.seq)


def _check_witnessed_page(peer: LocalPeer, witnessed: dict[str, Any], compared: set[bytes]) -> None:
    """Detect a forked feed by comparing the local page with the one another peer saw (STREAM-1).

    An attacker who controls the drive can show each reader a different feed. Only the author's two
    signatures are trusted, never the witness.
    """
    data = canonical.encode_unchecked(witnessed)
    if data in compared:
        return
    compared.add(data)
    signed = witnessed.get("signed")
    if not isinstance(signed, dict) or not isinstance(seq := signed.get("seq"), int):
        return
    stream_key = Stream._make(map(str, map(signed.get, Stream._fields)))
    stored = peer.home.received.find_conflicting_page(stream_key, seq, data)
    if stored is not None and (stream := peer.home.received.get_stream(stream_key)):
        with suppress(RuleError):  # An invalid proof is ignored.
            record_fork(peer, stream, seq, stored, data)


def _fetch_announced_documents(
    peer: LocalPeer,
    unknown: list[withheld.VerifiedHead],
    heartbeats: list[Heartbeat],
    report: TickReport,
) -> None:
    """Fetch the documents that unknown heads name, and record any that are being withheld."""
    if drive := get_drive(peer.raw_share):  # The listings may be older than the heartbeats.
        drive.forget(*steward_documents.LISTING_KEYS)
    report.problems += refresh.read_shared_documents(peer, [verified.head for verified in unknown])
    stored_digests = peer.home.documents.get_digests()
    # An announced roster may have been packed in favour of one that has just been read.
    missing = [
        verified
        for verified in unknown
        if verified.head.hash not in stored_digests
        and not withheld.is_superseded(peer, verified.head)
    ]
    if missing and (over_quota := quotas.get_over_quota_paths(peer)):
        missing = [
            verified
            for verified in missing
            if withheld.get_document_path(verified.head) not in over_quota
        ]
    if missing:
        announcers = {
            verified.head.hash: _find_announcer(verified.head.hash, heartbeats)
            for verified in missing
        }
        report.problems += withheld.record_withheld(peer, missing, announcers)


def _find_announcer(digest: str, heartbeats: list[Heartbeat]) -> str:
    """Return the short name of a peer whose heartbeat announces a document."""
    for heartbeat in heartbeats:
        signed = [head.get("signed") for head in heartbeat.heads]
        if any(isinstance(fields, dict) and fields.get("hash") == digest for fields in signed):
            return heartbeat.author.partition("@")[0]
    return "an unknown peer"


def compare_version(peer: LocalPeer, member: Member, heartbeat: Heartbeat) -> None:
    """Open or resolve the problem about a member's version, inside a transaction."""
    own, other = _parse_version(version.NAME), _parse_version(heartbeat.software)
    problems, name = peer.home.problems, member.name
    is_too_old = bool(other) and not (heartbeat.lists_tasks or member.host)
    if is_too_old != bool(peer.home.state.get(state_keys.SENDS_NO_LISTINGS[name])):
        peer.home.state.put(state_keys.SENDS_NO_LISTINGS[name], int(is_too_old))
    # An agent runs the version of its host, which is named instead.
    if other and other != own and not member.host and heartbeat.lifecycle != "left":
        text = f"{name} runs version {other[0]}.{other[1]}, and this machine {version.VERSION}"
        machine = f"the machine of {name}" if other < own else f"this machine ({peer.name})"
        remedy = f"upgrade soma-network on {machine}"
        problems.open_or_update(OTHER_VERSION, "warn", text, remedy, peer.clock.wall_ms(), name)
    elif name in problems.get_subjects(OTHER_VERSION):
        problems.resolve(OTHER_VERSION, peer.clock.wall_ms(), name)


def report_versions(peer: LocalPeer, members: frozenset[str]) -> list[str]:
    """Return a line for each of the members that has another version, and forget former members."""
    problems = peer.home.problems
    if problems.get_subjects(OTHER_VERSION) - members:
        with peer.home.transaction(durable=False):
            problems.resolve_all(OTHER_VERSION, peer.clock.wall_ms(), keep=members)
    return [f"{problem.text!s}; {problem.remedy}" for problem in problems.list_open(OTHER_VERSION)]


def _parse_version(software: str) -> tuple[int, ...]:
    """Return the major and minor version of this software, or () for another implementation."""
    match = re.match(r"soma-network ([0-9]{1,4})\.([0-9]{1,4})\.", software)
    return tuple(map(int, match.groups())) if match else ()
