"""Assertions about the views of a peer: their action items, and the dashboard's graphs."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations
from unittest.mock import patch

from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.status import format_status
from peer.interfaces.views.action_items import list_action_items, summarize_action_items
from peer.interfaces.views.briefing import list_sections
from peer.interfaces.views.sections import Entry
from peer.interfaces.web.graphs import BOX_HEIGHT, Drawing
from peer.interfaces.web.models import PageRequest
from peer.interfaces.web.pages import render_page
from peer.interfaces.web.team import build_team_page


def assert_views_agree(peer: LocalPeer, *kinds: str) -> None:
    """Check that the core's views show items of exactly these kinds."""
    api = Peer("", peer.identity, local=peer)
    items = api.action_items()
    assert tuple(item.kind for item in items) == kinds
    status = api.status()
    assert status.action_items == tuple(items)
    all_clear = summarize_action_items([]).rstrip(".")
    assert (all_clear in "\n".join(format_status(status))) == (not items)

    request = PageRequest({}, {})
    # The dashboard must not search the disk for the home of an in-memory peer.
    with patch("peer.interfaces.web.stewards.find_local_steward", return_value=None):
        page = build_team_page(api, request)
    assert page.values["action_items"] + page.values["warnings"] == items
    assert ("No problems" in render_page(api, lambda *_: page, request)) == (not items)

    titles = {section.title for section in list_sections(peer)}
    assert bool(titles & {"Needs attention:", "Unanswered questions to you:"}) == bool(items)


def read_as_agent(peer: LocalPeer) -> str:
    """Return the text of an agent's status and of its briefing's action items."""
    agent = replace(peer, caller=Caller(UNREGISTERED))
    return f"{list_action_items(agent)} {list_briefed(agent, 'Needs attention')}"


def list_briefed(peer: LocalPeer, title: str) -> list[Entry]:
    """Return all entries of one section of a session's briefing."""
    sections = [section for section in list_sections(peer) if section.title == f"{title}:"]
    return [entry for section in sections for entry in section.entries]


def assert_is_legible(drawing: Drawing) -> None:
    """Check that the boxes of a graph lie within it and do not overlap."""
    for box in drawing.boxes:
        assert 0 <= box.x <= drawing.width - box.width
        assert 0 <= box.y <= drawing.height - BOX_HEIGHT
    for first, second in combinations(sorted(drawing.boxes, key=lambda box: box.x), 2):
        assert second.x > first.x + first.width or abs(second.y - first.y) > BOX_HEIGHT
