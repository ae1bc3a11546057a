"""`peer halt`: stop a peer, a cluster or the whole network as a steward."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from peer.home.extension_points import list_hooks
from peer.home.text import Row
from peer.home.validation import parse_duration_ms
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Line, Param
from peer.interfaces.views.hooks import ViewHooks
from peer.membership.stewards.halts import (
    covers_linked_clusters,
    detach_from_folder,
    resolve_scope,
    sign_halt,
)
from peer.membership.stewards.signing import SigningSession
from peer.platform.shell import quote_argument
from soma_protocol.errors import HomeError, NotFoundError
from soma_protocol.names import describe_scope


def _check_duration(text: str) -> str:
    parse_duration_ms(text, "the pause")
    return text


@operation(
    "halt",
    callers=("form",),
    signs=True,
    examples=['peer halt --reason "wrong data"', "peer halt core", "peer halt '*.eu' --for 2h"],
)
def halt(
    signing: SigningSession,
    scope: str | None = None,
    *,
    reason: Line = "",
    duration: Annotated[
        str | None,
        Param(
            "--for",
            "TIME",
            parse=_check_duration,
            hint="Such as 90m, 12h or 2d. Without one, the halt lasts until you resume.",
        ),
    ] = None,
) -> Result[Row]:
    """Halt SCOPE (a peer, a cluster or a region), or the whole network if it is omitted.

    Halted peers still receive messages, but process and send nothing. --for counts from the tick in
    which each peer sees the halt.

    Args:
        reason: The reason, visible to all members.
        duration: Length of the halt, such as 90m or 12h. Without it, until `peer resume`.
    """
    duration_ms = None if duration is None else parse_duration_ms(duration, "the pause")
    try:
        target = resolve_scope(detach_from_folder(signing), scope)
    except HomeError, NotFoundError:  # The member or the cluster may be new.
        target = resolve_scope(signing, scope, _iter_clusters(signing))
    order = sign_halt(signing, target, reason, duration_ms)
    state = "halted" if duration is None else f"paused for {duration}"
    outcome = f"{describe_scope(target)} is {state}"
    lines = [f"{outcome}; peers apply the order at their next tick"]
    if signing.is_offline:
        lines = [
            f"{outcome} for the peers of this machine",
            "the shared folder is unavailable or damaged; local peers publish the halt once it is "
            "back",
        ]
    elif covers_linked_clusters(signing, target):
        lines += [
            "linked clusters with your root stop when a bridge delivers the order",
            "clusters with another root keep running; only their stewards can halt them",
        ]
    lines.append("to see which peers have confirmed the halt: peer network show")
    lines.append("to lift it: peer resume" + (f" {quote_argument(scope)}" if scope else ""))
    kind = "halt" if duration is None else "pause"
    return Result({"order": kind, "scope": target, "reason": reason, "digest": order.hash}, lines)


def _iter_clusters(signing: SigningSession) -> Iterator[str]:
    """Yield the clusters that only extensions know. Most scopes are resolved without them."""
    for hooks in list_hooks(ViewHooks):
        yield from hooks.list_clusters(signing.home, signing.identity)
