"""Tell the owner whether an agent would outlive its machine."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.agents.replication.copies import AgentCopy, find_copy, load_description
from peer.agents.replication.machines import list_other_machines
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import JsonModel, format_count, format_minute, format_timestamp
from peer.trust.governance.authorization import get_authorization
from soma_protocol.records import record

MAX_FILE_BYTES = 200 << 20  # Of all files in a copy.


@record
class CopyStatus(JsonModel):
    """The copies of an agent, as far as this machine knows them.

    Attributes:
        machines: The machines that hold one. For an agent elsewhere, at most this machine.
        is_possible: Whether the user has a second machine.
        taken_at: The time of the latest version that was sent or received here, or None.
        size_bytes: The size of its files.
        omitted_count: The number of files that it leaves out.
        problem: Why the agent could not send its latest version, or "".
    """

    machines: Sequence[str] = ()
    is_possible: bool = True
    taken_at: str | None = None
    size_bytes: int = 0
    omitted_count: int = 0
    problem: str = ""


def describe_sent_copies(agent: LocalPeer) -> CopyStatus:
    """Return the status of the copies of an agent on this machine."""
    state = agent.home.state
    machines = {machine.name for machine in list_other_machines(agent)}
    if not machines:
        return CopyStatus(is_possible=False)
    holders = sorted(machines.intersection((state.get(state_keys.COPY_HOLDERS) or "").split()))
    return _summarize(load_description(agent.home), holders, state.get(state_keys.COPY_PROBLEM))


def describe_held_copy(host: LocalPeer, name: str) -> CopyStatus:
    """Return the status of this machine's copy of an agent on another machine."""
    copy = find_current_copy(host, name)
    return _summarize(copy, [host.name], copy.problem if copy else None)


def find_current_copy(host: LocalPeer, name: str) -> AgentCopy | None:
    """Return a machine's copy of an agent, unless another agent has taken its name since."""
    member = get_authorization(host).find_member(name)
    copy = find_copy(host, name) if member else None
    live_keys = [entry.key for entry in member.live_keys] if member else []
    is_replaced = copy and live_keys and copy.key not in live_keys
    return None if is_replaced else copy


def _summarize(copy: AgentCopy | None, machines: Sequence[str], problem: str | None) -> CopyStatus:
    if copy is None:
        return CopyStatus(problem=problem or "")
    return CopyStatus(
        machines=machines,
        taken_at=format_timestamp(copy.taken_at),
        size_bytes=copy.size_bytes,
        omitted_count=copy.omitted_count,
        problem=problem or "",
    )


def format_copies(status: CopyStatus) -> Iterator[str]:
    """Yield short phrases that say where an agent's copies are, and how old and how large."""
    if status.machines:
        yield f"on {', '.join(status.machines)}"
    elif status.is_possible:
        yield "none has arrived yet"
    else:
        yield "none; add a machine with `peer member invite NAME --mine`"
    if status.taken_at:
        size = f"{status.size_bytes / (1 << 20):.1f} of at most {MAX_FILE_BYTES >> 20} MiB"
        yield f"last sent {format_minute(status.taken_at)} UTC, with {size} of files"
    if status.problem:
        yield f"not up to date: {status.problem}"


def list_copy_omissions(copy: AgentCopy | None) -> list[str]:
    """Return a phrase for each file that a copy leaves out."""
    if copy is None:
        return []
    lines = [f"its copies lack {path}: {reason}" for path, reason in copy.omitted.items()]
    if (count := copy.omitted_count - len(lines)) > 0:
        lines.append(f"its copies lack {format_count(count, 'further file')}")
    return lines
