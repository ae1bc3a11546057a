"""The goals and values on the dashboard's opening page, and the forms that add them.

A change is a new version of a charter, so the forms run the `peer charter` commands as a steward.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import count

from peer.home.text import Row
from peer.home.validation import blame_field, validate_goal_id
from peer.interfaces.api.peer import Peer
from peer.interfaces.parameters import parse_line
from peer.interfaces.web import operation_forms, stewards
from peer.interfaces.web.models import (
    FieldError,
    Form,
    FormResult,
    PageRequest,
    require_form_text,
)
from peer.interfaces.web.paging import choose_paging
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.goals import list_goals, list_values
from soma_protocol import limits
from soma_protocol.words import split_words

_PAGE_SIZE = 6
_ID_WORDS = 3
_ID_CHARS = 32


def describe_charter(peer: Peer, request: PageRequest) -> Row:
    """Return the variables of `charter.html`: a page of each list, and the right to change it."""
    authorization = get_authorization(peer.local)
    charters, trust = authorization.policy.charters, authorization.trust
    steward = stewards.find_local_steward(peer)
    # The network's scope comes first, and is the one to which an entry is added if possible.
    scopes = dict.fromkeys(("*", peer.identity.cluster, *(each.scope for each in charters)))
    lists = {}
    for noun, entries in (("goal", list_goals(charters)), ("value", list_values(charters))):
        paging = choose_paging(request, len(entries), _PAGE_SIZE, f"{noun}s")
        lists[noun] = {"entries": paging.select(entries[::-1]), "paging": paging}
    return {
        "lists": lists,
        "steward": steward,
        "scopes": [
            scope for scope in scopes if steward and trust.may_sign("charter", scope, steward.key)
        ],
        "signers": [
            each.name for each in trust.root.stewards if trust.may_sign("charter", "*", each.key)
        ],
        "max_chars": limits.line_chars_max,
    }


def add_goal(peer: Peer, form: Form) -> FormResult:
    """Handle the form that adds a goal."""
    charters = get_authorization(peer.local).policy.charters
    texts = {goal.id: goal.text for charter in charters for goal in charter.goals}
    return _add_entry(peer, form, "goal", texts)


def add_value(peer: Peer, form: Form) -> FormResult:
    """Handle the form that adds a value. Unlike the command, it never replaces one."""
    values = list_values(get_authorization(peer.local).policy.charters)
    return _add_entry(peer, form, "value", {value["id"]: value["text"] for value in values})


def _add_entry(peer: Peer, form: Form, noun: str, texts: Mapping[str, str]) -> FormResult:
    """Sign a new goal or value, given the text of each ID that is in use."""
    with blame_field("text"):
        text = parse_line(require_form_text(form))
    with blame_field("id"):
        id = validate_goal_id(form.get("id", "").strip() or _derive_id(noun, text, texts), noun)
    if texts.get(id, text) != text:
        raise FieldError("id", f"another {noun} has the ID {id}", "choose another, or give none")
    if noun == "value" and (excess := len(f"{id}: {text}") - limits.line_chars_max) > 0:
        raise FieldError("text", "the value is too long", f"shorten it by {excess} characters")
    fields = {**form, "id": id, "text": text, "next": "/"}
    return operation_forms.submit_form(peer, fields, f"charter/{noun}/add")


def _derive_id(noun: str, text: str, texts: Mapping[str, str]) -> str:
    """Return an ID from a text's first words, which no entry with another text has."""
    if same_ids := [id for id in texts if texts[id] == text]:
        return same_ids[0]
    words = [word.text for word in split_words(text) if word.text.isascii()]
    stem = "-".join(words[:_ID_WORDS])[:_ID_CHARS].rstrip("-")
    ids = (f"{stem or noun}-{number}" if number > 1 or not stem else stem for number in count(1))
    return next(id for id in ids if id not in texts)
