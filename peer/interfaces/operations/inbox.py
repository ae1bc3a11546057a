"""`peer inbox`: list unread messages."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from typing import Annotated

from peer.bus.mail.message import Message
from peer.home.agent_facts import find_host_folder
from peer.home.caller import get_agent_name
from peer.home.storage.paths import get_home_root, list_identities
from peer.home.text import format_count
from peer.interfaces import reading
from peer.interfaces.formatting import output
from peer.interfaces.handle import PeerHandle
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
from soma_protocol.errors import SomaError


@operation(
    "inbox",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer inbox", "peer inbox --as librarian --json", "peer inbox --all"],
)
def inbox(
    peer: PeerHandle,
    *,
    include_read: Annotated[bool, Param("--all")] = False,
    limit: Annotated[int, Param(bounds=(1, 1_000_000))] = 20,
    mark_read: bool = False,
    offline: bool = False,
) -> Result[list[Message]]:
    """List unread direct and broadcast messages: urgent ones first, then the oldest.

    Listing marks nothing as read. With --json, the oldest comes first.

    Note: New messages are received first. `peer message show` and `peer message reply` mark one as
    read. Published items are in `peer knowledge feed`.

    Args:
        include_read: Include messages that were already read.
        limit: Show only the newest N messages.
        mark_read: Mark the listed messages as read.
        offline: Do not check the shared folder for new messages.
    """
    messages = reading.list_inbox(peer, unread=not include_read, limit=limit, offline=offline)
    warnings = [peer.warning]
    omitted = 0
    if len(messages) == limit and (
        omitted := reading.count_inbox(peer, unread=not include_read) - limit
    ):
        warnings.append(f"{format_count(omitted, 'older message')} left out; see --limit")
    lines = _format_inbox(messages, peer.name, include_read, omitted, mark_read)
    if not (messages or get_agent_name(peer.caller)):
        lines = chain(lines, _list_other_inboxes(peer))
    on_shown = partial(reading.mark_read, peer, messages) if mark_read else None
    return Result(messages, lines, warnings, on_shown=on_shown)


def _list_other_inboxes(peer: PeerHandle) -> Iterator[str]:
    """Yield a line for each further network in which the user has unread mail."""
    for folder, identity in list_identities(get_home_root(peer.folder), "peers", errors=[]):
        if identity.share == peer.identity.share or identity.for_link:
            continue
        with suppress(SomaError), closing(PeerHandle(folder, identity, defer_key=True)) as other:
            if not find_host_folder(folder) and (count := reading.count_inbox(other)):
                yield f"{count} unread in another cluster: `peer inbox --as {identity.address}`"


def _format_inbox(
    messages: list[Message], name: str, include_read: bool, omitted: int, mark_read: bool
) -> Iterator[str]:
    """Yield a count, a preview of each message, and suggested commands."""
    noun = "message" if include_read else "unread message"
    if not messages:
        yield f"No {noun}s for {name}"
        return
    from peer.interfaces.formatting.messages import PREVIEW_LINES, format_message, is_urgent

    newest = f"; the {len(messages)} newest:" if omitted else ""
    yield f"{format_count(len(messages) + omitted, noun)} for {name}{newest}"
    for message in sorted(messages, key=lambda message: not is_urgent(message)):
        yield ""
        yield from format_message(message, PREVIEW_LINES)
    first_id = messages[0].id[: output.ID_CHARS]
    yield ""
    if any(message.kind == "request" for message in messages):
        yield output.dim("  peer approve")
    yield output.dim(f"  peer message show {first_id}")
    yield output.dim(f"  peer message reply {first_id} -")
    if omitted or not mark_read:
        yield output.dim("  peer inbox --mark-read")
