"""The dashboard's forms that decide approvals, correct calls, and add and revoke rules.

A form names an approval by its ID, which stands for the content that the page showed. It names a
field by its position, because a field's name may contain characters that a browser changes.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import NamedTuple

from peer.channels.approval_messages import apply_corrections
from peer.interfaces.api.peer import Peer
from peer.interfaces.rule_terms import ANY, EXACT, RuleDraft
from peer.interfaces.views.approvals import describe_next_step
from peer.interfaces.web import stewards
from peer.interfaces.web.models import Form, FormResult, Page, choose_next_path
from peer.trust.approvals.decisions import (
    check_decision,
    decide,
    find_approval,
    list_approvals,
    select_approval,
)
from peer.trust.approvals.fields import check_maximum, is_number
from peer.trust.approvals.kinds import REMOTE_KIND, format_id, is_rule
from peer.trust.approvals.presentation import (
    ShownField,
    escape_name,
    format_editable,
    list_shown_fields,
    parse_edit,
)
from peer.trust.approvals.store import NO_OPTIONS, Approval
from soma_protocol.errors import NotFoundError, SomaError, UsageError

VALUE_PREFIX = "value-"
_ID_PREFIX = "id-"
_TERM_PREFIXES = ("allow-", "limit-")
_MAX_INPUT_CHARS = 32  # A phone shows no more in a one-line input.


class FormField(NamedTuple):
    """A field of an approval on a page.

    Attributes:
        number: Its position among the approval's fields.
        shown: Its escaped name and value.
        editable: The initial text of its input.
        needs_number: Whether a correction must be a number. The browser then catches a mistake.
    """

    number: int
    shown: ShownField
    editable: str
    needs_number: bool

    @property
    def is_text(self) -> bool:
        """Whether its input needs several lines."""
        return "\n" in self.editable or len(self.editable) > _MAX_INPUT_CHARS


class _Question(NamedTuple):
    """A field that needs a term: its position, its escaped name and value, and its type."""

    number: int
    label: str
    value: str
    is_number: bool


def list_form_fields(approval: Approval) -> list[FormField]:
    """Return the fields of an approval in the order in which they are shown."""
    numbers = {name: number for number, name in enumerate(approval.fields)}
    return [
        FormField(
            numbers[shown.name],
            shown,
            format_editable(value),
            type(value) in (int, float),
        )
        for shown in list_shown_fields(approval.fields)
        for value in [approval.fields[shown.name]]
    ]


def decide_approval(peer: Peer, form: Form, id: str, decision: str) -> FormResult:
    """Handle the form with which the user or a steward gives or denies an approval.

    Args:
        peer: The local peer.
        form: The submitted fields, with a steward's passphrase and an optional reason.
        id: The ID of the approval, or of the message that asks a steward for it.
        decision: "approve" or "deny".
    """
    approve = _parse_decision(decision)
    next_path = choose_next_path(form.get("next", ""), "/")
    approval = find_approval(peer.local, id)
    command = f"peer approve {format_id(approval)}{'' if approve else ' --deny'}"
    reason = "" if approve else form.get("text", "")
    if approval.decider == "steward":
        words = ["approve", *([] if approve else ["--deny", f"--reason={reason}"]), "--", id]
        output = stewards.run_as_steward(peer, words, form.get("passphrase", ""))
        return FormResult(next_path, f"{output}.", command)
    always = approve and bool(form.get("always"))
    draft = RuleDraft(approval, _read_corrections(approval, form) if approve else {})
    options = (_read_terms(draft, form) if always else draft).options
    decided = decide(
        peer.local, approval, approve=approve, reason=reason, always=always, options=options
    )
    lines = _describe_outcome(approval, decided)
    if options.corrections:
        lines.append(f"You have corrected {', '.join(map(escape_name, options.corrections))}.")
    lines.append(describe_next_step(decided))
    command = "" if options != NO_OPTIONS else command + " --always" * always
    return FormResult(next_path, "\n".join(filter(None, lines)), command)


def decide_selected(peer: Peer, form: Form) -> FormResult:
    """Handle the form that decides several of the user's approvals as they are.

    Raises:
        UsageError: None is selected, or one cannot be decided so. Nothing is decided then.
        NotFoundError: One has changed or is gone. Nothing is decided then.
    """
    approve = _parse_decision(form.get("decision", ""))
    ids = [name.removeprefix(_ID_PREFIX) for name in form if name.startswith(_ID_PREFIX)]
    if not ids:
        raise UsageError("no approval is selected", "go back, and tick the box of each one")
    candidates = [each for each in list_approvals(peer.local) if each.decider == "user"]
    try:
        approvals = [select_approval(candidates, id) for id in ids]
        for approval in approvals:
            check_decision(approval, approve=approve, always=False)
    except SomaError as error:
        error.args = (f"nothing was decided: {error}",)
        raise
    lines = []
    for approval in approvals:
        try:
            decided = decide(peer.local, approval, approve=approve)
        except SomaError as error:
            lines.append(f"The decision on {approval.id} has failed: {error}.")
        else:
            lines += _describe_outcome(approval, decided)
    command = f"peer approve {' '.join(ids)}{'' if approve else ' --deny'}"
    return FormResult(choose_next_path(form.get("next", ""), "/"), "\n".join(lines), command)


def _parse_decision(decision: str) -> bool:
    if decision not in ("approve", "deny"):
        raise NotFoundError(f"unknown decision {decision!r}; use approve or deny")
    return decision == "approve"


def build_rule_page(peer: Peer, form: Form, id: str) -> Page:
    """Return the page that asks for the terms of a rule, or that states the complete rule."""
    approval = find_approval(peer.local, id)
    draft = RuleDraft(approval, _read_corrections(approval, form))
    check_decision(approval, approve=True, always=True, options=draft.options)
    sentence = problem = ""
    if form.get("preview") or not draft.fields:
        try:
            sentence = _read_terms(draft, form).describe()
        except UsageError as error:
            problem = str(error)
    numbers = {name: number for number, name in enumerate(approval.fields)}
    values = {
        "record": apply_corrections(approval, draft.corrections),
        "corrections": json.dumps(draft.corrections),
        "questions": [
            _Question(
                numbers[name], draft.format_label(name), draft.preview_value(name), is_number(value)
            )
            for name, value in draft.fields.items()
        ],
        "answers": {key: text for key, text in form.items() if key.startswith(_TERM_PREFIXES)},
        "sentence": sentence,
        "problem": problem,
        "next": choose_next_path(form.get("next", ""), "/"),
    }
    return Page("rule.html", "", "A new rule", values)


def _read_corrections(approval: Approval, form: Form) -> dict[str, str]:
    """Return the values that the user has changed, in this form or before the page of a rule."""
    if "corrections" in form:
        with suppress(ValueError, TypeError, RecursionError):
            return {name: str(text) for name, text in dict(json.loads(form["corrections"])).items()}
        raise UsageError("the form is damaged", "reload the page")
    corrections = {}
    for number, (name, value) in enumerate(approval.fields.items()):
        edited = form.get(f"{VALUE_PREFIX}{number}")
        if edited is not None and (text := parse_edit(value, edited)) is not None:
            corrections[name] = text
    return corrections


def _read_terms(draft: RuleDraft, form: Form) -> RuleDraft:
    """Return a draft with the term of each field, or raise `UsageError` if one is missing."""
    numbers = {name: number for number, name in enumerate(draft.approval.fields)}
    for name, value in draft.fields.items():
        term = form.get(f"allow-{numbers[name]}", "")
        if term == "max":
            term = form.get(f"limit-{numbers[name]}", "").strip()
            check_maximum(name, value, term)
        elif term not in (EXACT, ANY):
            raise UsageError(f"{draft.format_label(name)} has no answer", "choose one")
        draft = draft.answer(name, term)
    return draft


def _describe_outcome(approval: Approval, decided: Approval) -> list[str]:
    """Return the effect of a decision, with the notes that it has added."""
    if decided.kind == REMOTE_KIND:
        return [f"Your decision on {decided.id} takes effect when {decided.sender} receives it."]
    notes = [note for note in decided.notes if note not in approval.notes]
    return notes if is_rule(approval) and notes else [f"{decided.id} is {decided.state}.", *notes]
