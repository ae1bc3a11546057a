"""Apply the updates that other machines and their agents offer, and acknowledge them.

A manifest that has been dealt with is recognized by its digest, so an idle tick verifies nothing.
Once a day each is read again, which restores a lost acknowledgement.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.agents.call_archive import archive_calls
from peer.agents.replication.channel import Channel
from peer.agents.replication.copies import (
    COPIES_LOCK,
    AgentCopy,
    delete_copy,
    find_copy,
    get_copy_folder,
    list_copy_names,
)
from peer.agents.replication.machines import (
    COPY_PROBLEM,
    exchanges_copies,
    get_active_key,
    iter_copy_keys,
    list_other_machines,
)
from peer.agents.replication.send import forward_copies
from peer.agents.replication.updates import apply_update, read_description
from peer.home import keys, lock
from peer.home.agent_facts import is_agent_home, list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits
from soma_protocol.copies import CopyManifest
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    DamagedHomeError,
    MissingError,
    RuleError,
    ShareUnavailableError,
    SomaError,
)
from soma_registry import layout, steward_documents
from soma_registry.batch import get_batching
from soma_registry.drive.access import prefetch


def receive_copies(host: LocalPeer, *, may_write: bool = True) -> None:
    """Update a machine's copies of its user's agents. A failure is recorded as a problem.

    Args:
        host: The machine's peer.
        may_write: Whether to acknowledge and forward them too. Otherwise a later call does.

    Raises:
        SomaError: The shared folder or the home cannot be used.
    """
    if host.folder is None:
        return
    delete_used_copies(host)
    problems = {}
    with lock.wait_for_lock(host.folder, COPIES_LOCK, lambda: None):
        for channel in _list_channels(host):
            try:
                _receive_copy(channel, may_write=may_write)
            except ShareUnavailableError:
                raise
            except SomaError as error:
                problems[channel.agent] = error
        _record_problems(host, problems)
        if may_write:
            forward_copies(host)


def refresh_copies(host: LocalPeer) -> str | None:
    """Fetch the latest versions before the copies are used, and return a warning if that fails."""
    if exchanges_copies(host) and not is_agent_home(host.home):
        try:
            with get_batching(host.share).snapshot(allow_cached=True):
                prefetch(host.raw_share, iter_copy_keys(host))
                host.call_with_timeout(lambda: steward_documents.fetch_marker(host.raw_share))
                receive_copies(host, may_write=False)
        except SomaError as error:
            return f"this may be incomplete for the agents of your other machines: {error}"
    return None


def delete_used_copies(host: LocalPeer) -> None:
    """Delete the copies from which agents have moved to this machine."""
    for name in list_copy_names(host):
        member = get_authorization(host).find_member(name)
        is_here = member is not None and member.active and member.host == host.name
        # An agent that was added anew has not inherited the copy, so that stays.
        if member and is_here and any(entry.host for entry in member.keys[-2:]):
            # A machine that has lost its home is still the host, but needs the copy.
            local_keys = map(keys.list_public_keys, list_agent_folders(host.folder))
            if any(member.keys[-1].key in each for each in local_keys):
                delete_copy(host, name)


def _record_problems(host: LocalPeer, errors: dict[str, SomaError]) -> None:
    problems = host.home.problems
    if not (errors or problems.list_open(COPY_PROBLEM)):
        return
    now_ms = host.clock.wall_ms()
    with host.home.transaction(durable=False):
        problems.resolve_all(COPY_PROBLEM, now_ms, keep=errors)
        for name, error in errors.items():
            cause, remedy = error.problem, error.remedy or "run `peer doctor`"
            if isinstance(error, RuleError):  # Its text may quote a stranger.
                cause = f"an update was refused ({error.rule})"
                remedy = "wait until its machine has sent it again"
            text = f"this machine's copy of {name} may be out of date: {cause}"
            problems.open_or_update(COPY_PROBLEM, "warn", text, remedy, now_ms, name)


def _list_channels(host: LocalPeer) -> Iterator[Channel]:
    """Yield the channels from the agents themselves, then those from machines that forward."""
    roster = get_authorization(host).roster
    machines = {machine.name: machine for machine in list_other_machines(host)}
    agents = {member.name: member for member in (roster.members if roster else ()) if member.host}
    for agent in agents.values():
        if agent.active and agent.host in machines:
            yield Channel(host, agent, agent.name)
    for machine in machines.values():
        folder = f"{layout.copies_folder(machine.name)}/{host.name}"
        with suppress(MissingError, *INVALID_FILE_ERRORS):
            names = host.raw_share.list_names(folder, limits.members_max)
            yield from (Channel(host, machine, name) for name in names if name in agents)


def _receive_copy(channel: Channel, *, may_write: bool) -> None:
    host = channel.peer
    data = channel.fetch_manifest()
    key = state_keys.COPY_MANIFEST_STAMP[channel.name]
    stamp = canonical.sha256_hex(data + host.share_stamp.encode(errors="replace"))
    is_forwarded = channel.other.name != channel.agent
    is_kept = is_forwarded or channel.agent in list_copy_names(host)
    if not data or (is_kept and host.home.state.get(key) == stamp):
        return
    manifest = channel.verify_manifest(data)
    if is_forwarded and not manifest.updates:  # It may be an acknowledgement, which gets no reply.
        is_finished = True
    else:
        is_finished = _answer_manifest(channel, manifest, may_write=may_write)

    def record_outcome(is_durable: bool) -> None:
        if is_durable and is_finished:
            with host.home.transaction(durable=False):
                host.home.state.put(key, stamp)

    get_batching(host.share).after_batch(record_outcome)


def _answer_manifest(channel: Channel, manifest: CopyManifest, *, may_write: bool) -> bool:
    """Apply and acknowledge a manifest's updates, and return whether all of that is done."""
    copy = find_copy(channel.peer, channel.agent)
    is_forwarded = channel.other.name != channel.agent
    if copy and _is_direct(channel.peer, copy) == is_forwarded:
        # Any machine can forge what it forwards, so the agent's own updates always prevail.
        if is_forwarded:
            return True
        copy = None
    if copy and copy.epoch != manifest.epoch and not _may_replace(channel, manifest, copy):
        return True
    version = copy.version if copy and copy.epoch == manifest.epoch else 0
    try:
        for update in manifest.updates:
            if not update.base <= version < update.version:
                continue
            if (payload := channel.fetch_payload(update)) is None:
                break
            description = read_description(payload)
            _check_description(channel, manifest, update.version, description)
            folder = get_copy_folder(channel.peer, channel.agent)
            if (
                not update.base
                and (old := find_copy(channel.peer, channel.agent))
                and old.key != description.key
            ):
                archive_calls(channel.peer.folder or "", channel.agent, folder)
            apply_update(folder, payload, is_complete=not update.base)
            version = update.version
    except RuleError, DamagedHomeError:
        if may_write:
            channel.publish_manifest(manifest.epoch, version, manifest.at, refused_at=manifest.at)
        raise
    if may_write:
        channel.publish_manifest(manifest.epoch, version, manifest.at)
    return may_write and version >= manifest.version


def _is_direct(host: LocalPeer, copy: AgentCopy) -> bool:
    """Return whether the agent itself has sent a version to this machine."""
    member = get_authorization(host).find_member(host.name)
    return member is not None and get_active_key(member) in copy.machine_keys


def _may_replace(channel: Channel, manifest: CopyManifest, copy: AgentCopy) -> bool:
    """Return whether a manifest of another epoch is the agent's own, and no replay (COPY-4)."""
    return channel.other.name == channel.agent and manifest.epoch not in copy.earlier_epochs


def _check_description(
    channel: Channel, manifest: CopyManifest, version: int, copy: AgentCopy
) -> None:
    agent = get_authorization(channel.peer).find_member(channel.agent)
    is_same = (copy.name, copy.epoch, copy.version) == (channel.agent, manifest.epoch, version)
    is_same &= _is_direct(channel.peer, copy) == (channel.other.name == channel.agent)
    if not (is_same and agent and agent.get_key_state(copy.key)):
        raise RuleError("COPY-5", "it describes another agent or version than its manifest")
