"""The dashboard's forms that decide approvals, correct calls and revoke rules.

A form names an approval by its ID, which stands for the content that the page showed. It names a
field by its position, because a field's name may contain characters that a browser changes.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.interfaces.api.peer import Peer
from peer.interfaces.views.approvals import describe_next_step
from peer.interfaces.web import stewards
from peer.interfaces.web.models import Form, FormResult, choose_next_path
from peer.trust.approvals.decisions import (
    check_decision,
    decide,
    find_approval,
    list_approvals,
    select_approval,
)
from peer.trust.approvals.fields import is_number
from peer.trust.approvals.kinds import REMOTE_KIND, format_id, is_rule
from peer.trust.approvals.presentation import (
    ShownField,
    escape_name,
    format_editable,
    list_shown_fields,
    parse_edit,
)
from peer.trust.approvals.store import NO_OPTIONS, Approval, DecisionOptions
from soma_protocol.errors import NotFoundError, SomaError, UsageError

VALUE_PREFIX = "value-"
_ID_PREFIX = "id-"
_MAX_INPUT_CHARS = 32  # A phone shows no more in a one-line input.


class FormField(NamedTuple):
    """A field of an approval on a page.

    Attributes:
        number: Its position among the approval's fields.
        shown: Its escaped name and value.
        editable: The initial text of its input.
        is_number: Whether a rule can set a maximum for it.
        needs_number: Whether a correction must be a number. The browser then catches a mistake.
    """

    number: int
    shown: ShownField
    editable: str
    is_number: bool
    needs_number: bool

    @property
    def is_text(self) -> bool:
        """Whether its input needs several lines."""
        return "\n" in self.editable or len(self.editable) > _MAX_INPUT_CHARS


def list_form_fields(approval: Approval) -> list[FormField]:
    """Return the fields of an approval in the order in which they are shown."""
    numbers = {name: number for number, name in enumerate(approval.fields)}
    return [
        FormField(
            numbers[shown.name],
            shown,
            format_editable(value),
            is_number(value),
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
    options = _read_options(approval, form, always=always) if approve else NO_OPTIONS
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


def _read_options(approval: Approval, form: Form, *, always: bool) -> DecisionOptions:
    """Return the values that the user has changed, and with `always` the terms of the rule."""
    corrections, terms = {}, {}
    for number, (name, value) in enumerate(approval.fields.items()):
        edited = form.get(f"{VALUE_PREFIX}{number}")
        if edited is not None and (text := parse_edit(value, edited)) is not None:
            corrections[name] = text
        terms[name] = form.get(f"allow-{number}") if always else ""
    return DecisionOptions(
        corrections=corrections,
        max_fields=tuple(name for name in terms if terms[name] == "max"),
        any_fields=tuple(name for name in terms if terms[name] == "any"),
    )


def _describe_outcome(approval: Approval, decided: Approval) -> list[str]:
    """Return the effect of a decision, with the notes that it has added."""
    if decided.kind == REMOTE_KIND:
        return [f"Your decision on {decided.id} takes effect when {decided.sender} receives it."]
    notes = [note for note in decided.notes if note not in approval.notes]
    return notes if is_rule(approval) and notes else [f"{decided.id} is {decided.state}.", *notes]
