"""The places at which extensions take part in an agent's turns.

Every tick of an agent loads the subclasses, so their modules import little at the top.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple

from peer.agents.turns.store import Cause
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import TypedRow

if TYPE_CHECKING:
    from peer.knowledge.insights.team_work import AnnouncedWork


class BriefingSection(NamedTuple):
    """An extension's part of a briefing.

    Its data is a list of rows, each with an `id`, of which the last are dropped if the briefing is
    too long. The data of an introduction is instead None, or one row with a list of `insights`.

    Attributes:
        name: The key of its data in `TurnBriefing.sections` and in `$PEER_TURN`.
        title: Its heading in the text.
        row_type: The type of its rows.
        build: Returns the data, given the agent and the causes of its turn.
        format_row: Returns the text of one row, in which other peers' words are quoted.
        is_introduction: Whether it precedes the insights, which then do not repeat its own.
        is_limited: Whether it keeps only a few rows, or as many as the turn has causes.
    """

    name: str
    title: str
    row_type: type[TypedRow]
    build: Callable[[LocalPeer, Sequence[Cause]], Any]
    format_row: Callable[[Any], str]
    is_introduction: bool = False
    is_limited: bool = False


class TurnHooks:
    """An extension's part in turns. The argument `peer` is always the agent.

    Attributes:
        item_kinds: The kinds of published item that cause a turn if a trusted peer wrote them. Each
            maps to the kind of cause with which an agent awaits the outcome of its own item.
        awaited_work: The kinds of awaited cause that the heartbeat shows as work, with a phrase.
        command_hints: The shell commands that the briefing suggests to a command or function.
            Each starts with `peer` and has one command, because the turn's path is put there.
    """

    item_kinds: Mapping[str, str] = MappingProxyType({})
    awaited_work: Mapping[str, str] = MappingProxyType({})
    command_hints: Sequence[str] = ()

    def list_happened_causes(self, peer: LocalPeer) -> Iterable[Cause]:
        """Return the awaited causes that have now happened, with their texts."""
        return ()

    def is_stale(self, peer: LocalPeer, item: StoredMessage) -> bool:
        """Return whether an item of one of `item_kinds` needs no turn any more."""
        return False

    def list_sections(self) -> Iterable[BriefingSection]:
        """Return further sections of the briefing."""
        return ()

    def list_grants(self, peer: LocalPeer) -> Iterable[str]:
        """Return sentences for the briefing's opening, about the agent's permissions."""
        return ()

    def copy_repository(self, path: str, folder: str) -> str:
        """Keep a copy of a granted repository below a folder, and return the copy's path, or "".

        It raises `SomaError` or `OSError` with the reason if a turn cannot read the repository.
        """
        return ""

    def list_team_work(self, peer: LocalPeer) -> Iterable[AnnouncedWork]:
        """Return the open work of trusted peers, apart from their requests."""
        return ()

    def follow_turn(self, peer: LocalPeer, host: LocalPeer) -> None:
        """Act in a turn's process every few seconds, and after the turn has ended."""


def list_sections() -> list[BriefingSection]:
    """Return the sections that extensions add to a briefing."""
    return [section for hooks in list_hooks(TurnHooks) for section in hooks.list_sections()]
