"""The page of a new rule, and the list of the rules and unused approvals of all agents."""

from __future__ import annotations

import json
from contextlib import closing
from functools import partial
from typing import NamedTuple

from peer.agents.connections.rule_approvals import list_unused_approvals
from peer.agents.requests.records import TeamRecords
from peer.channels.approval_messages import apply_corrections
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from peer.interfaces.rule_terms import RuleDraft
from peer.interfaces.web import approvals
from peer.interfaces.web.models import Form, FormResult, Page, PageRequest, choose_next_path
from peer.interfaces.web.paging import choose_paging
from peer.trust.approvals.decisions import check_decision, decide, list_rules
from peer.trust.approvals.fields import is_number
from peer.trust.approvals.store import Approval
from soma_protocol.errors import NotFoundError, UsageError

_PAGE_SIZE = 20
_TERM_PREFIXES = ("allow-", "limit-")


class _Question(NamedTuple):
    """A field that needs a term: its position, its escaped name and value, and its type."""

    number: int
    label: str
    value: str
    is_number: bool


def build_rules_page(peer: Peer, request: PageRequest) -> Page:
    """Build the list of all that the user's agents may do without asking again."""
    rules = sorted(list_rules(peer.local), key=lambda rule: rule.agent)
    unused, gaps = _list_unused(peer.local)
    values = {
        "rules": rules,
        "rule_paging": choose_paging(request, len(rules), _PAGE_SIZE),
        "unused": unused,
        "unused_paging": choose_paging(request, len(unused), _PAGE_SIZE, "unused"),
        "gaps": gaps,
    }
    return Page("rules.html", "Team", "Rules and unused approvals", values)


def _list_unused(host: LocalPeer) -> tuple[list[Approval], list[str]]:
    """Return the unused approvals, and the names of the agents whose records cannot be read."""
    unused, gaps = list[Approval](), list[str]()
    with closing(TeamRecords(host)) as records:
        for name in records.agents:
            listed = records.read(name, partial(list_unused_approvals, host))
            unused += listed or ()
            if listed is None:
                gaps.append(name)
    return unused, gaps


def revoke_unused(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that revokes the approval of a call which has not been made."""
    approval = next((each for each in _list_unused(peer.local)[0] if each.id == id), None)
    if approval is None:
        raise NotFoundError("this approval was already used or revoked, or has expired")
    decide(peer.local, approval, approve=False)
    message = f"The approval is revoked. {approval.agent} has to ask again."
    if approval.sender != peer.name:
        message = f"The approval holds until {approval.sender} receives your revocation."
    return FormResult("/approvals", message, "")


def build_new_rule_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of a new rule, whose terms so far are in the query."""
    approval = approvals.find_shown_approval(peer, request.path["id"])
    return _build_new_rule_page(RuleDraft(approval, {}), request.query)


def continue_new_rule(peer: Peer, form: Form, id: str) -> Page:
    """Return the same page for a corrected call, whose texts may be too long for an address."""
    approval = approvals.find_shown_approval(peer, id)
    draft = RuleDraft(approval, approvals.read_corrections(approval, form))
    return approvals.ask_about_slips(peer, draft, form) or _build_new_rule_page(draft, form)


def _build_new_rule_page(draft: RuleDraft, form: Form) -> Page:
    """Return the page that asks for the terms of a rule, or that states the complete rule."""
    approval = draft.approval
    check_decision(approval, approve=True, always=True, options=draft.options)
    sentence, problem = "", None
    if form.get("preview") or not draft.fields:
        try:
            sentence = approvals.read_terms(draft, form).describe()
        except UsageError as error:
            problem = error
    numbers = {name: number for number, name in enumerate(approval.fields)}
    fixed = {"next": choose_next_path(form.get("next", ""), "/")}
    if draft.corrections:
        fixed["corrections"] = json.dumps(draft.corrections)
        fixed["confirmed"] = form.get("confirmed", "")
    values = {
        "record": apply_corrections(approval, draft.corrections),
        "fixed": fixed,
        "questions": [
            _Question(
                numbers[name], draft.format_label(name), draft.preview_value(name), is_number(value)
            )
            for name, value in draft.fields.items()
        ],
        "answers": {key: text for key, text in form.items() if key.startswith(_TERM_PREFIXES)},
        "sentence": sentence,
        "problem": problem,
    }
    return Page("rule.html", "Team", "A new rule", values)
