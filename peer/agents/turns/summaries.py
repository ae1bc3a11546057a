"""Search the summaries of turns: an agent's own, or for the user those of the machine's agents."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress

from peer.agents.turns.store import TurnRecord, TurnStore
from peer.home.agent_facts import list_agent_folders
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home_in
from peer.home.storage.paths import read_identity
from peer.knowledge.hooks import PrivateRecord
from peer.knowledge.insights.private_search import TURN
from soma_protocol.errors import HomeError

_MAX_SUMMARIES = 10  # Of each agent, in one search.


def search_summaries(peer: LocalPeer, words: Sequence[str]) -> list[PrivateRecord]:
    """Return the caller's readable summaries of turns that have all words, newest first."""
    turns = peer.home[TurnStore].search_turns(words, _MAX_SUMMARIES)
    records = [_convert_turn(turn, peer.address, words) for turn in turns]
    is_user = not (peer.caller.is_agent or get_agent_name(peer.caller))
    for folder in list_agent_folders(peer.folder) if is_user else ():
        with suppress(HomeError), closing(open_home_in(folder)) as home:
            address = read_identity(folder).address
            turns = home[TurnStore].search_turns(words, _MAX_SUMMARIES)
            records += [_convert_turn(turn, address, words) for turn in turns]
    return sorted((entry for entry in records if entry.text), key=lambda entry: -entry.at)


def _convert_turn(turn: TurnRecord, address: str, words: Sequence[str]) -> PrivateRecord:
    """Return the summary of a turn as a record, given the full address of its agent."""
    return PrivateRecord(str(turn.id), TURN, "", turn.summary, address, (), turn.started_at, words)
