"""The extension point `heartbeat_sections`: the fields that extensions add to heartbeats.

A section is one top-level field. Like every field outside `PUBLIC_FIELDS`, it is encrypted on an
encrypted network. A reader rejects a heartbeat with an invalid section (HB-1), and ignores the
sections of extensions that it lacks.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import cache
from typing import Any

from peer.home.extension_points import ExtensionPoint
from peer.home.local_peer import LocalPeer
from peer.home.storage.neighbours import Neighbour
from soma_protocol.peer_documents import Heartbeat, validate_extra_fields

# The only section that a pool worker may write (POOL-20). `Neighbour.work` holds it.
CAPACITY_SECTION = "work"


class HeartbeatSection[T]:
    """One field of heartbeats, with values of type `T`. A subclass overrides `build` or `fit`.

    Attributes:
        wire_type: A record class with a field of the section's name, which bounds its values.
    """

    wire_type: type[Any]

    def build(self, peer: LocalPeer) -> T | None:
        """Return a small value that always fits, or None. This must have no side effects."""
        return None

    def is_urgent_change(self, peer: LocalPeer, last: Any, current: Any) -> bool:
        """Return whether a changed result of `build` is worth a push. Both values are JSON."""
        return False

    def fit(
        self, peer: LocalPeer, free_bytes: int, on_published: list[Callable[[], None]]
    ) -> T | None:
        """Return a list with as many entries as fit, inside the transaction that signs them.

        Args:
            peer: The local peer.
            free_bytes: The room for the entries, with their commas.
            on_published: Takes functions to call once the heartbeat is in the shared folder.
        """
        return None

    def is_due(self, peer: LocalPeer) -> bool:
        """Return whether a changed result of `fit` needs a heartbeat of its own."""
        return False

    def list_stored(self, peer: LocalPeer) -> Collection[str]:
        """Return the neighbours for which `store` must be called even without a value."""
        return ()

    def store(
        self, peer: LocalPeer, value: T | None, heartbeat: Heartbeat, previous: Neighbour | None
    ) -> None:
        """Store the section of a neighbour's new heartbeat, inside a transaction.

        Args:
            peer: The local peer.
            value: The validated value, or None if the heartbeat has none.
            heartbeat: The verified heartbeat.
            previous: The record of its author's previous heartbeat, if one was seen.
        """


_SECTIONS = ExtensionPoint[type[HeartbeatSection[Any]]]("heartbeat_sections")


@cache
def load_sections() -> dict[str, HeartbeatSection[Any]]:
    """Return the sections by name. An extension's come before those of the ones it requires."""
    pairs = zip(_SECTIONS.list_names(), _SECTIONS.load_all(), strict=True)
    return {name: section() for name, section in reversed(list(pairs))}


def validate_sections(heartbeat: Heartbeat) -> Heartbeat:
    """Validate a heartbeat's known sections and drop the others; raise RuleError (HB-1)."""
    return validate_extra_fields(heartbeat, _find_wire_type)


def _find_wire_type(name: str) -> type[Any] | None:
    section = load_sections().get(name)
    return None if section is None else section.wire_type
