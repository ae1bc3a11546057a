"""Offer each of the owner's other machines the updates that it lacks, until it acknowledges them.

The parts of an update are written first, then the sender's record of it, then the manifest, and
obsolete parts are deleted last. A kill therefore leaves a readable manifest, and the next call
completes the rest. On a network drive the record can precede the parts, so each call lists them.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from itertools import takewhile

from peer.agents.replication.channel import STEPS_FILE, Channel, is_complete
from peer.agents.replication.copies import (
    COPIES_LOCK,
    AgentCopy,
    find_copy,
    get_copy_folder,
    list_copy_names,
    load_description,
    open_copy,
    sort_omissions,
)
from peer.agents.replication.machines import get_active_key, list_other_machines
from peer.agents.replication.rows import RowStore
from peer.agents.replication.status import MAX_FILE_BYTES, find_current_copy
from peer.agents.replication.updates import Checkpoint, apply_update, encode_update
from peer.agents.snapshots import transfer
from peer.agents.turns.store import TurnStore
from peer.home import lock
from peer.home.agent_facts import describe_absent_directory
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.text import one_line
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS, canonical, wire
from soma_protocol.copies import Update, plan_merge
from soma_protocol.errors import MissingError, RuleError, SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.records import record, replace
from soma_registry import layout

MAX_ATTACHMENT_BYTES = 100 << 20  # Of all attachments in a copy.
_STEPS_RETENTION_MS = 60_000
RESCAN_INTERVAL_MS = HOUR_MS  # The owner's edits between turns are copied after this time.
RESTART_INTERVAL_MS = HOUR_MS  # A reader that refuses everything gets no more complete copies.
_MAX_LISTED_OMISSIONS = 50
_MAX_TEXT_CHARS = 200


@record
class _Offer:
    """A sender's record of one reader.

    Attributes:
        stamp: The reader's key and the agent's epoch, for which alone the record is valid.
        checkpoints: The acknowledged version, and then the one to which each update leads.
        at: When the latest update was written.
        reply_digest: The hash of the reader's manifest that was last applied.
        restarted_at: When the reader's refusal last led to a complete copy.
        is_refused: Whether the reader has refused an update, and acknowledged none since.
    """

    stamp: str
    checkpoints: tuple[Checkpoint, ...] = (Checkpoint(),)
    updates: tuple[Update, ...] = ()
    at: int = 0
    reply_digest: str = ""
    restarted_at: int = 0
    is_refused: bool = False


def send_copies(agent: LocalPeer, *, rescan: bool = False) -> None:
    """Publish an agent's changes for its owner's other machines, and record any problem.

    Args:
        agent: The agent.
        rescan: Whether to read its directory again, although that is not yet due.

    Raises:
        SomaError: They could not be published, or only with the files of an earlier version.
    """
    if agent.folder is None:
        return
    machines = list_other_machines(agent)
    problem = None
    with lock.wait_for_lock(agent.folder, COPIES_LOCK, lambda: None):
        try:
            withdraw_offers(agent, [f"{machine.name}/{agent.name}" for machine in machines])
            if machines:
                _send_version(agent, machines, rescan=rescan)
        except SomaError as error:
            problem = _clean_text(str(error))
            raise
        finally:
            if problem != agent.home.state.get(state_keys.COPY_PROBLEM):
                with agent.home.transaction(durable=False):
                    agent.home.state.put(state_keys.COPY_PROBLEM, problem)


def _send_version(agent: LocalPeer, machines: Sequence[Member], *, rescan: bool) -> None:
    home = agent.home
    previous = load_description(home)
    errors: list[SomaError] = []
    try:
        files = _export_files(agent, rescan=rescan)
    except SomaError as error:  # The mail and the journal are still worth sending.
        errors.append(error)
        commit, size_bytes = (previous.commit, previous.size_bytes) if previous else ("", 0)
        files = transfer.FileExport(commit, size_bytes, {"the latest files": str(error)})
    draft = _describe_agent(agent, machines, files, get_authorization(agent).get_host(agent.name))
    problem = _clean_text(str(errors[0])) if errors else ""
    copy = _record_version(agent, replace(draft, problem=problem), previous)
    offers = {}
    for machine in machines:
        channel = Channel(agent, machine, agent.name)
        try:
            _offer_copy(channel, home, copy)
        except SomaError as error:  # The other machines may still be served.
            errors.append(error)
        offers[machine.name] = _load_offer(channel, copy)
    holders = " ".join(name for name, offer in offers.items() if offer.checkpoints[0].version)
    checkpoints = [
        entry for offer in offers.values() for entry in offer.checkpoints if entry.version
    ]
    if copy != previous or holders != home.state.get(state_keys.COPY_HOLDERS):
        with home.transaction(durable=False):
            home.state.put(state_keys.COPY_HOLDERS, holders)
            home[RowStore].prune(min((entry.version for entry in checkpoints), default=0))
    if copy.commit != (previous.commit if previous else ""):
        commits = {copy.commit, *(entry.commit for entry in checkpoints)}
        transfer.retain_exports(copy.folder, commits - {""})
    errors += [
        SomaError(f"{name} has refused it", "see `peer status` there")
        for name, offer in offers.items()
        if offer.is_refused
    ]
    if errors:
        raise errors[0]


def _export_files(agent: LocalPeer, *, rescan: bool) -> transfer.FileExport:
    if absence := describe_absent_directory(agent.home):
        with agent.home.transaction(durable=False):  # The last turn's snapshot may be empty too.
            agent.home.state.delete(state_keys.COPY_SCANNED_AT)
        raise SomaError(absence, "the copy keeps its earlier files until that is back")
    now_ms = agent.clock.wall_ms()
    age_ms = now_ms - agent.home.state.get(state_keys.COPY_SCANNED_AT)
    is_due = not (0 <= age_ms < RESCAN_INTERVAL_MS or agent.home[TurnStore].get_running_turn())
    files = transfer.export_files(agent, MAX_FILE_BYTES, rescan=rescan or is_due)
    if rescan or is_due:
        with agent.home.transaction(durable=False):
            agent.home.state.put(state_keys.COPY_SCANNED_AT, now_ms)
    return files


def _describe_agent(
    agent: LocalPeer, machines: Sequence[Member], files: transfer.FileExport, host_name: str
) -> AgentCopy:
    """Describe an agent as it is now, without a version and a time."""
    host = get_authorization(agent).find_member(host_name)
    assert host is not None
    omitted = dict(files.omitted)
    attachments = set()
    total_bytes = 0
    for item_id, sha256, size_bytes in agent.home[RowStore].list_open_attachments():
        total_bytes += size_bytes
        if total_bytes > MAX_ATTACHMENT_BYTES:
            reason = f"attachments are limited to {MAX_ATTACHMENT_BYTES >> 20} MiB"
            omitted[f"an attachment of message {item_id[:8]}"] = reason
        elif agent.blobs.get_size(sha256):
            attachments.add(sha256)
    listed = sort_omissions(omitted)[:_MAX_LISTED_OMISSIONS]
    return AgentCopy(
        name=agent.name,
        folder=agent.folder or "",
        key=agent.signer.key,
        machine=host.name,
        machine_keys=tuple(map(get_active_key, (host, *machines))),
        epoch=agent.home.state.epoch,
        earlier_epochs=agent.home.state.earlier_epochs,
        version=0,
        taken_at=0,
        commit=files.commit,
        size_bytes=files.size_bytes,
        omitted={_clean_text(path): _clean_text(reason) for path, reason in listed},
        omitted_count=len(omitted),
        attachments=tuple(sorted(attachments)),
    )


def _clean_text(text: str) -> str:
    return one_line(text, _MAX_TEXT_CHARS).encode(errors="replace").decode()


def _record_version(agent: LocalPeer, draft: AgentCopy, previous: AgentCopy | None) -> AgentCopy:
    """Give a description a new version, or return the previous one if nothing has changed."""
    home = agent.home
    version = home[RowStore].get_version()
    if previous and previous == replace(draft, version=version, taken_at=previous.taken_at):
        return previous
    with home.transaction():  # A version must never be used twice, even after a power cut.
        if previous is None or previous.epoch != draft.epoch:
            home[RowStore].start_tracking()
        copy = replace(draft, version=home[RowStore].add_version(), taken_at=agent.clock.wall_ms())
        home.state.put(state_keys.AGENT_COPY, copy.encode())
    return copy


def keep_own_copy(host: LocalPeer, agent: LocalPeer) -> AgentCopy:
    """Make a stopped agent's state the copy of its own machine, unless that has a later key's.

    Raises:
        SomaError: The copy cannot be written.
    """
    assert host.folder is not None
    with lock.wait_for_lock(host.folder, COPIES_LOCK, lambda: None):
        copy = find_copy(host, agent.name)
        if not (copy and agent.home.state.epoch in copy.earlier_epochs):
            try:
                files = _export_files(agent, rescan=True)
            except SomaError as error:  # They stay in its directory.
                files = transfer.FileExport("", 0, {"the latest files": str(error)})
            draft = _describe_agent(agent, list_other_machines(host), files, host.name)
            version = _record_version(agent, draft, load_description(agent.home))
            payload = encode_update(agent.home, version, Checkpoint())
            apply_update(get_copy_folder(host, agent.name), payload, is_complete=True)
            copy = find_copy(host, agent.name)
    assert copy is not None
    return copy


def forward_copies(host: LocalPeer) -> None:
    """Pass a machine's copies to the machines that have joined since their agents last wrote.

    A new machine can thus take over from one that died before it joined.

    Raises:
        SomaError: A copy cannot be read or published.
    """
    machines = list_other_machines(host)
    names = []
    for copy in filter(None, (find_current_copy(host, name) for name in list_copy_names(host))):
        for machine in machines:
            if get_active_key(machine) not in copy.machine_keys:
                channel = Channel(host, machine, copy.name)
                names.append(channel.name)
                with closing(open_copy(copy)) as home:
                    _offer_copy(channel, home, copy)
    withdraw_offers(host, names)


def withdraw_offers(peer: LocalPeer, keep: Collection[str] = ()) -> None:
    """Delete the files that a peer offers, except in the channels with some names."""
    state = peer.home.state
    for name in {*state.list_suffixes(state_keys.COPY_OFFER)} - {*keep}:
        with suppress(MissingError):
            peer.raw_share.remove(f"{layout.copies_folder(peer.name)}/{name}")
        with peer.home.transaction(durable=False):
            state.delete(state_keys.COPY_OFFER[name])


def _load_offer(channel: Channel, copy: AgentCopy) -> _Offer:
    stamp = f"{get_active_key(channel.other)} {copy.epoch}"
    if channel.peer.name != copy.name:  # A copy tracks no changes, so it is forwarded whole.
        stamp += f" {copy.version}"
    data = channel.peer.home.state.get(state_keys.COPY_OFFER[channel.name])
    offer = wire.trusted(_Offer, json.loads(data)) if data else None
    return offer if offer and offer.stamp == stamp else _Offer(stamp)


def _offer_copy(channel: Channel, source: Home, copy: AgentCopy) -> None:
    """Bring the files for one reader up to date with a version, whose database is `source`."""
    stored = _load_offer(channel, copy)
    offer = _apply_reply(channel, stored, copy.epoch)
    sizes = channel.list_own_parts()
    count = len([*takewhile(lambda update: is_complete(update, sizes), offer.updates)])
    if offer.checkpoints[count].version != copy.version:
        count, level = plan_merge(offer.updates[:count])
        offer = _add_update(channel, source, copy, _truncate_offer(offer, count), level)
    if offer != stored:
        with channel.peer.home.transaction(durable=False):
            data = canonical.encode(wire.dump(offer))
            channel.peer.home.state.put(state_keys.COPY_OFFER[channel.name], data)
    channel.publish_manifest(copy.epoch, copy.version, offer.at, offer.updates)
    for name in sizes.keys() - {part.sha256 for update in offer.updates for part in update.parts}:
        if name != STEPS_FILE or not _has_recent_turn(channel.peer):
            channel.remove_part(name)


def _has_recent_turn(agent: LocalPeer) -> bool:
    """Return whether a chat may still need the steps of an agent's latest turn (LIVE-3)."""
    turn = agent.home[TurnStore].get_last_turn()
    now_ms = agent.clock.wall_ms()
    return turn is not None and now_ms - (turn.ended_at or now_ms) < _STEPS_RETENTION_MS


def _truncate_offer(offer: _Offer, count: int) -> _Offer:
    return replace(offer, updates=offer.updates[:count], checkpoints=offer.checkpoints[: count + 1])


def _restart_offer(offer: _Offer) -> _Offer:
    return replace(offer, updates=(), checkpoints=(Checkpoint(),))


def _add_update(
    channel: Channel, source: Home, copy: AgentCopy, offer: _Offer, level: int
) -> _Offer:
    base = offer.checkpoints[-1]
    try:
        payload = encode_update(source, copy, base)
    except SomaError:
        if not base.version:
            raise
        return _add_update(channel, source, copy, _restart_offer(offer), 0)  # The base may be lost.
    parts = channel.publish_parts(payload)
    update = Update(base=base.version, version=copy.version, level=level, parts=parts)
    return replace(
        offer,
        updates=(*offer.updates, update),
        checkpoints=(*offer.checkpoints, Checkpoint(copy.version, copy.commit, copy.attachments)),
        at=max(channel.peer.clock.wall_ms(), offer.at + 1),
    )


def _apply_reply(channel: Channel, offer: _Offer, epoch: str) -> _Offer:
    """Drop the updates that the reader has, or start again if it cannot use the others."""
    data = channel.fetch_manifest()
    digest = canonical.sha256_hex(data)
    if not data or digest == offer.reply_digest:
        return offer
    try:
        reply = channel.verify_manifest(data)
    except RuleError:  # The reader rewrites it.
        return offer
    version = reply.version if reply.epoch == epoch else 0
    if reply.refused_at is not None and reply.refused_at >= offer.restarted_at:
        now_ms = channel.peer.clock.wall_ms()
        if abs(now_ms - offer.restarted_at) < RESTART_INTERVAL_MS:
            return replace(offer, is_refused=True)
        offer = replace(_restart_offer(offer), restarted_at=max(now_ms, offer.at + 1))
    elif version < offer.checkpoints[0].version:
        offer = _restart_offer(offer)
    elif count := sum(update.version <= version for update in offer.updates):
        updates, checkpoints = offer.updates[count:], offer.checkpoints[count:]
        offer = replace(offer, updates=updates, checkpoints=checkpoints, is_refused=False)
    return replace(offer, reply_digest=digest)
