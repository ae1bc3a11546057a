"""Hearing the neighbours: their heartbeats, verified where they changed.

Rules: an unchanged file costs one read and no verification. A heartbeat may be seen old: numbers
never go back within an epoch, and epochs that are over never return.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import chain
from operator import attrgetter
from typing import Any

from peer.core.clock import ClockReading, read_clock
from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery import remote_epochs
from peer.delivery.verify_pages import freeze_stream, record_fork
from peer.governance import quotas, refresh, withheld
from peer.governance.authorization import Authorization
from peer.storage.neighbours import Neighbour
from peer.storage.quarantine import to_rule_violation
from soma_protocol import canonical, wire
from soma_protocol.errors import MissingError, RuleError, ShareError
from soma_protocol.failure_detector import classify_liveness, update_mean_interval
from soma_protocol.governance.documents import Member
from soma_protocol.page import ALL, Stream
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_registry import layout, peer_folder
from soma_registry.interface import content_digest

_get_heads = attrgetter("heads")


def read_member_heartbeats(
    peer: Context, authorization: Authorization, report: TickReport
) -> list[str]:
    """Read every member's heartbeat, believe signed heads; returns whose heartbeat is new."""
    active = authorization.active_members - {peer.name}  # what others sign counts nothing
    everybody = authorization.roster.members if authorization.roster else ()
    members = [member for member in everybody if member.name in active]
    rows = peer.home.neighbours.all()
    old = [rows.get(member.name) for member in members]
    known = [None if row is None else row.digest for row in old]
    heard = peer_folder.fetch_heartbeats(peer.share, [member.name for member in members], known)
    news = [new for new in zip(members, heard, old, strict=True) if new[1] is not None]
    if not news:
        return []
    now = read_clock(peer.clock)
    fresh: list[Heartbeat] = []
    changed: list[Neighbour] = []
    compared: set[bytes] = set()  # who tick in step show the same pages
    with peer.home.transaction(durable=False):
        for member, data, row in news:
            if isinstance(data, bytes):
                beat = _verify_heartbeat(peer, member, data, row, report)
                if beat is not None:
                    fresh.append(beat)
                    _apply_feed_head(peer, beat, data)
                    if beat.seen is not None:
                        _check_witnessed_page(peer, beat.seen, compared)
                    changed.append(_build_neighbour(peer, member.name, beat, data, row, now))
            elif isinstance(data, ShareError) and not isinstance(data, MissingError):
                _report_unreadable(peer, member.name, data, report)
        unknown = withheld.find_unknown_heads(peer, [*chain.from_iterable(map(_get_heads, fresh))])
        if not unknown:
            peer.home.neighbours.put(changed)
    if unknown:
        # Before the beats are remembered: a tick that dies in between must hear the heads again.
        _fetch_announced_documents(peer, unknown, fresh, report)
        with peer.home.transaction(durable=False):
            peer.home.neighbours.put(changed)
    return [row.name for row in changed]


def _verify_heartbeat(
    peer: Context, member: Member, data: bytes, previous: Neighbour | None, report: TickReport
) -> Heartbeat | None:
    """The heartbeat, where it is genuine and newer; else None, with the bytes set aside."""
    address = peer.full_address(member.name)
    try:
        beat = verify_heartbeat(data, peer.identity.network, address)
        state = member.get_key_state(beat.key)
        if state == "retired":
            return None  # of before it changed its key: seen old, and no fault of anybody
        if remote_epochs.is_invitation_leftover(peer, member, beat.key, beat.epoch):
            return None  # it has yet to hear that a steward admitted its own key
        if state != "active":
            raise RuleError("HB-4", f"no steward admitted {address} with this key")
    except RuleError as error:
        _quarantine_heartbeat(peer, member.name, data, error, report)
        return None
    if previous is not None and previous.epoch == beat.epoch:
        return beat if beat.seq > previous.seq else None
    if beat.epoch in remote_epochs.get_ended_epochs(peer, address):
        remote_epochs.record_ended_epoch_heartbeat(peer, beat)
        return None
    remote_epochs.clear_ended_epoch_notice(peer, address)
    if previous is not None:
        # A lost database cannot list the epoch that it lost; its successor ends it all the same.
        remote_epochs.record_ended_epochs(peer, address, (previous.epoch,))
        peer.home.state.put(f"recheck:{address}", beat.epoch)
    remote_epochs.record_ended_epochs(peer, address, beat.earlier_epochs)
    return beat


def _quarantine_heartbeat(
    peer: Context, name: str, data: bytes, error: RuleError, report: TickReport
) -> None:
    path = layout.heartbeat_path(name)
    quarantine = peer.home.quarantine
    if quarantine.contains(path, data):
        return
    now = peer.clock.wall_ms()
    tick = peer.home.state.get_int("tick")
    if quarantine.add_unless_incomplete(
        path, data, error, tick, now, peer.full_address(name)
    ):  # told once
        report.quarantined += 1
        report.problems.append(f"{path}: {error}")


def _report_unreadable(peer: Context, name: str, error: ShareError, report: TickReport) -> None:
    """What stands there is no heartbeat, or the drive has a fault; told at every tick."""
    path = layout.heartbeat_path(name)
    rule = to_rule_violation(error)
    report.problems.append(str(error) if rule is None else f"{path}: {rule}")
    if rule is not None:
        report.quarantined += peer.home.quarantine.add(
            path, b"", rule, peer.clock.wall_ms(), author=peer.full_address(name)
        )


def _build_neighbour(
    peer: Context,
    name: str,
    heartbeat: Heartbeat,
    data: bytes,
    previous: Neighbour | None,
    now: ClockReading,
) -> Neighbour:
    mean = 0 if previous is None else previous.mean_ms
    if (
        previous is not None
        and previous.epoch == heartbeat.epoch
        and previous.tick < heartbeat.tick
    ):
        interval = measure_heartbeat_age_ms(previous, now) // (
            heartbeat.tick - previous.tick
        )  # of one tick, where some passed
        # An outage is no sample of a life in order: from it the mean would take days to recover.
        if classify_liveness(interval, previous.next_ms, mean) != "dead":
            mean = update_mean_interval(mean, interval)
    flagged = int(peer.name in heartbeat.mail)
    state = previous.state if previous else "unknown"
    work = "" if heartbeat.work is None else canonical.encode(wire.dump(heartbeat.work)).decode()
    return Neighbour(
        name,
        content_digest(data),
        heartbeat.epoch,
        heartbeat.seq,
        heartbeat.tick,
        heartbeat.at,
        heartbeat.lifecycle,
        heartbeat.next_beat_ms,
        mean,
        now.boot_id,
        now.monotonic_ms,
        now.wall_ms,
        flagged,
        state,
        work,
    )


def _apply_feed_head(peer: Context, heartbeat: Heartbeat, data: bytes) -> None:
    """STREAM-8: a signed head that names another page than the one I hold proves a fork."""
    if heartbeat.feed is None:
        return
    received = peer.home.received
    place = Stream(heartbeat.author, heartbeat.key, heartbeat.feed.epoch, ALL)
    seq, digest_, floor = received.get_announced_head(place)
    if (seq, digest_) == (
        heartbeat.feed.seq,
        heartbeat.feed.hash,
    ) and heartbeat.feed.floor <= floor:
        return  # nothing that was not said before
    stream = received.ensure_stream(
        place,
        epoch_ended=heartbeat.feed.epoch in remote_epochs.get_ended_epochs(peer, heartbeat.author),
    )
    received.raise_floor(stream, min(heartbeat.feed.floor, heartbeat.feed.seq))
    received.set_announced_head(stream, heartbeat.feed.seq, heartbeat.feed.hash)
    held = received.get_page(stream.row_id, heartbeat.feed.seq)
    if held is not None and held.digest != heartbeat.feed.hash and not stream.frozen:
        proof = held.signed_header + b"\n" + data
        peer.home.misbehaviour.add(
            heartbeat.author, "false-head", heartbeat.key, proof, peer.clock.wall_ms()
        )
        freeze_stream(peer, stream, "STREAM-8", heartbeat.feed.seq)


def _check_witnessed_page(peer: Context, witnessed: dict[str, Any], compared: set[bytes]) -> None:
    """STREAM-1: who controls the drive may show each reader another feed of the same author.

    Nothing is believed but the two signatures of that author.
    """
    data = canonical.encode_unchecked(witnessed)
    if data in compared:
        return
    compared.add(data)
    signed = witnessed.get("signed")
    if not isinstance(signed, dict) or not isinstance(seq := signed.get("seq"), int):
        return
    place = Stream._make(map(str, map(signed.get, Stream._fields)))
    held = peer.home.received.find_conflicting_page(place, seq, data)
    if held is not None and (stream := peer.home.received.get_stream(place)):
        with suppress(RuleError):  # what proves nothing changes nothing
            record_fork(peer, stream, seq, held, data)


def measure_heartbeat_age_ms(neighbour: Neighbour, now: ClockReading) -> int:
    """My own time since I first saw a neighbour's newest beat, ms; never below 0."""
    same_boot = now.boot_id == neighbour.seen_boot
    passed = (
        now.monotonic_ms - neighbour.seen_mono if same_boot else now.wall_ms - neighbour.seen_wall
    )
    return passed if passed > 0 else 0  # noqa: FURB136 - a call less for each of 1,000 peers


def _fetch_announced_documents(
    peer: Context,
    unknown: list[withheld.VerifiedHead],
    heartbeats: list[Heartbeat],
    report: TickReport,
) -> None:
    """Heads name documents that I do not hold: they were placed since, or are hidden."""
    report.problems += refresh.read_shared_documents(peer, [one.head for one in unknown])
    held = peer.home.documents.get_digests()
    missing = [one for one in unknown if one.head.hash not in held]
    if missing and (left_out := quotas.get_over_quota_paths(peer)):
        missing = [one for one in missing if withheld.get_document_path(one.head) not in left_out]
    if missing:
        by = {one.head.hash: _find_announcer(one.head.hash, heartbeats) for one in missing}
        report.problems += withheld.record_withheld(peer, missing, by)


def _find_announcer(digest: str, heartbeats: list[Heartbeat]) -> str:
    """Whose heartbeat carries the signed head of this document."""
    for beat in heartbeats:
        signed = [head.get("signed") for head in beat.heads]
        if any(isinstance(one, dict) and one.get("hash") == digest for one in signed):
            return beat.author.partition("@")[0]
    return "nobody"
