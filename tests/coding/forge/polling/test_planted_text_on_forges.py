"""A stranger's text in any field of an issue or a comment reaches no task and no publication."""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Any

import pytest

from peer.coding.forge.clients.records import Comment, Issue
from peer.home.caller import UNREGISTERED, Caller
from peer.interfaces.views.action_items import list_action_items
from peer.trust.policy import Action, Party, is_allowed
from tests.support.canaries import Canaries
from tests.support.forge.fake import MAINTAINER, STRANGER
from tests.support.forge.watcher import LABEL, Watcher
from tests.support.homes import tasks as homes

SET_BY_THE_FORGE = ("id", "url", "author")


def plant_fields[RecordT: (Issue, Comment)](record: RecordT, canaries: Canaries) -> RecordT:
    """Add a marker to each text of a record that its author can choose."""
    changes: dict[str, Any] = {}
    for field in fields(record):
        value: Any = getattr(record, field.name)
        if field.type in ("str", "tuple[str, ...]") and field.name not in SET_BY_THE_FORGE:
            marker = canaries.plant(f"{type(record).__name__}.{field.name}")
            changes[field.name] = marker if field.type == "str" else (*value, marker)
    return replace(record, **changes)


@pytest.mark.parametrize(
    ("account", "party"), [(STRANGER, Party.STRANGER), (MAINTAINER, Party.FORGE)]
)
def test_text_from_a_forge_reaches_a_task_only_as_the_policy_allows(
    monkeypatch: pytest.MonkeyPatch, account: str, party: Party
) -> None:
    watcher = Watcher(monkeypatch)
    forge, peer, canaries = watcher.forge, watcher.peer, Canaries()
    number = forge.open_issue("Title", by=account)
    forge.issues[number] = plant_fields(forge.issues[number], canaries)
    for commented in (number, watcher.label()):
        forge.comment(commented, "Text", by=account)
        forge.comments[commented][-1] = plant_fields(forge.comments[commented][-1], canaries)
    forge.add_label(number, LABEL, by=account)
    watcher.poll(3)
    watcher.network.run_rounds(2)

    # A prompt consists of a task and its notes.
    inputs = [(task, homes.list_task_notes(peer, task)) for task in watcher.tasks]
    shown = canaries.search([repr(inputs).encode()])
    if is_allowed(Action.SHOW_TASK, [party]):
        assert {"Issue.title", "Issue.body"} <= shown
    else:
        assert shown == set()
    peer.caller = Caller(UNREGISTERED)
    replies = [c for listed in forge.comments.values() for c in listed if c.author != account]
    files = list(map(watcher.network.read_file, watcher.network.list_files("peers")))
    texts = repr([replies, list_action_items(peer), watcher.status])
    assert canaries.search([texts.encode(), *files]) == set()
