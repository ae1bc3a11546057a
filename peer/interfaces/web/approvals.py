"""The dashboard's page of an approval, and its forms that decide approvals and correct calls.

A form names an approval by its ID, which stands for the content that the page showed. It names a
field by its position, because a field's name may contain characters that a browser changes.

A correction that may be a slip is not applied at once. The approval's page comes back with the
finding, and with a checkbox whose value stands for exactly those corrections.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from typing import NamedTuple

from peer.channels.approval_messages import apply_corrections, hash_corrections
from peer.home.validation import blame_field
from peer.interfaces.api.peer import Peer
from peer.interfaces.rule_terms import ANY, EXACT, RuleDraft
from peer.interfaces.web import stewards
from peer.interfaces.web.models import (
    FieldError,
    Form,
    FormResult,
    Page,
    PageRequest,
    choose_next_path,
)
from peer.trust.approvals.admissions import is_admission
from peer.trust.approvals.decisions import (
    check_decision,
    decide,
    find_approval,
    list_approvals,
    select_approval,
)
from peer.trust.approvals.fields import check_maximum, convert_corrections
from peer.trust.approvals.kinds import REMOTE_KIND, format_id, is_rule
from peer.trust.approvals.presentation import format_editable, parse_edit
from peer.trust.approvals.slips import find_slips
from peer.trust.approvals.store import NO_OPTIONS, Approval
from peer.trust.approvals.wording import (
    find_path_index,
    format_brief_value,
    label_field,
    list_call_fields,
    list_correctable_names,
    summarize_fields,
)
from soma_protocol.errors import NotFoundError, SomaError, UsageError

_ID_PREFIX = "id-"
_MAX_INPUT_CHARS = 32  # A phone shows no more in a one-line input.
_HEADING_CHARS = 90
_NO_CORRECTIONS: Mapping[str, str] = {}


class FormField(NamedTuple):
    """A field of a call that the user can correct.

    Attributes:
        number: Its position among the approval's fields.
        label: Its name for a person.
        editable: The initial text of its input.
        is_boolean: Whether it is true or false.
        is_path: Whether it is a part of the call's address.
        slip: The reason to look at its correction again, or "".
    """

    number: int
    label: str
    editable: str
    is_boolean: bool
    is_path: bool
    slip: str

    @property
    def is_text(self) -> bool:
        """Whether its input needs several lines."""
        return "\n" in self.editable or len(self.editable) > _MAX_INPUT_CHARS


def list_form_fields(
    approval: Approval, corrections: Mapping[str, str] = _NO_CORRECTIONS
) -> list[FormField]:
    """Return the fields that can be corrected, the short ones first, with any corrections."""
    slips = find_slips(approval.fields, corrections)
    names = list_correctable_names(approval)
    fields = [
        FormField(
            number,
            label_field(approval.text, name),
            format_editable(corrections.get(name, value)),
            isinstance(value, bool),
            find_path_index(approval.text, name) is not None,
            slips.get(name, ""),
        )
        for number, (name, value) in enumerate(approval.fields.items())
        if name in names
    ]
    return sorted(fields, key=lambda field: field.is_text)


def summarize_values(approval: Approval) -> str:
    """Return the first values of a call for its heading, which has its address already."""
    fields = {
        name: value
        for name, value in approval.fields.items()
        if find_path_index(approval.text, name) is None and not name.startswith("header.")
    }
    return summarize_fields(fields, _HEADING_CHARS)


def is_heading_complete(approval: Approval) -> bool:
    """Return whether a call's heading states all of its fields, as exactly as their list would."""
    parts = []
    for field in list_call_fields(approval):
        brief = format_brief_value(approval.fields[field.name])
        if list(field.lines) not in ([brief], [brief.removeprefix('"').removesuffix('"')]):
            return False
        parts.append(f"{field.label}: {brief}")
    return summarize_values(approval) == ", ".join(parts)


def needs_passphrase(approval: Approval, steward: stewards.LocalSteward | None) -> bool:
    """Return whether an approval admits an agent with a key that a tick may fail to unlock."""
    return is_admission(approval) and steward is not None and steward.protection.has_passphrase


def find_shown_approval(peer: Peer, id: str) -> Approval:
    """Return the approval that a page has shown, or raise `NotFoundError`."""
    try:
        return find_approval(peer.local, id)
    except NotFoundError:
        problem = "this is already decided, has changed or was withdrawn"
        raise NotFoundError(problem, "Team lists the current approvals") from None


def build_approval_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that shows all of one approval or rule, however long it is."""
    approval = find_shown_approval(peer, request.path["id"])
    return _build_page(peer, approval, request.query, {})


def _build_page(peer: Peer, approval: Approval, form: Form, corrections: Mapping[str, str]) -> Page:
    title = "A rule" if is_rule(approval) else "An approval"
    values = {
        "record": approval,
        "corrected": apply_corrections(approval, corrections),
        "corrections": corrections,
        "confirmation": hash_corrections(corrections),
        "next": choose_next_path(form.get("next", ""), "/"),
        "steward": stewards.find_local_steward(peer),
    }
    return Page("approval.html", "Team", "Check your correction" if corrections else title, values)


def ask_about_slips(peer: Peer, draft: RuleDraft, form: Form) -> Page | None:
    """Return the page that points out the possible slips, unless the user has confirmed them."""
    approval, corrections = draft.approval, draft.corrections
    is_confirmed = form.get("confirmed") == hash_corrections(corrections)
    if is_confirmed or not find_slips(approval.fields, corrections):
        return None
    if form.get("asked") == hash_corrections(corrections):
        raise FieldError("confirmed", "nothing is approved yet", "tick this, or change the value")
    check_decision(approval, approve=True, always=False, options=draft.options)
    return _build_page(peer, approval, form, corrections)


def decide_approval(peer: Peer, form: Form, id: str, decision: str) -> FormResult | Page:
    """Handle the form with which the user or a steward gives or denies an approval.

    Args:
        peer: The local peer.
        form: The submitted fields, with a steward's passphrase and an optional reason.
        id: The ID of the approval, or of the message that asks a steward for it.
        decision: "approve" or "deny".
    """
    approve = _parse_decision(decision)
    next_path = choose_next_path(form.get("next", ""), "/")
    approval = find_shown_approval(peer, id)
    command = f"peer approve {format_id(approval)}{'' if approve else ' --deny'}"
    reason = "" if approve else form.get("text", "")
    if approval.decider == "steward":
        words = ["approve", *([] if approve else ["--deny", f"--reason={reason}"]), "--", id]
        output = stewards.run_as_steward(peer, words, form.get("passphrase", ""))
        return FormResult(next_path, f"{output}.", command)
    if approve and needs_passphrase(approval, stewards.find_local_steward(peer)):
        stewards.run_as_steward(peer, ["approve", "--", id], form.get("passphrase", ""))
        message = f"{approval.agent} is admitted, and starts at the next sync of {approval.sender}."
        return FormResult(next_path, message, command)
    always = approve and bool(form.get("always"))
    draft = RuleDraft(approval, read_corrections(approval, form) if approve else {})
    if page := ask_about_slips(peer, draft, form):
        return page
    options = (read_terms(draft, form) if always else draft).options
    numbers = [number for number, name in enumerate(approval.fields) if name in draft.corrections]
    with blame_field(f"value-{numbers[0]}") if len(numbers) == 1 else nullcontext():
        decided = decide(
            peer.local, approval, approve=approve, reason=reason, always=always, options=options
        )
    command = "" if options != NO_OPTIONS else command + " --always" * always
    return FormResult(next_path, "\n".join(_describe_outcome(approval, decided)), command)


def decide_selected(peer: Peer, form: Form) -> FormResult:
    """Handle the form that decides several of the user's approvals as they are.

    Raises:
        UsageError: None is selected, or one cannot be decided so. Nothing is decided then.
        NotFoundError: One has changed or is gone. Nothing is decided then.
    """
    approve = _parse_decision(form.get("decision", ""))
    ids = [name.removeprefix(_ID_PREFIX) for name in form if name.startswith(_ID_PREFIX)]
    if not ids:
        raise UsageError("no approval is selected", "tick the box of each one")
    candidates = [each for each in list_approvals(peer.local) if each.decider == "user"]
    steward = stewards.find_local_steward(peer)
    try:
        approvals = [select_approval(candidates, id) for id in ids]
        for approval in approvals:
            check_decision(approval, approve=approve, always=False)
            if approve and needs_passphrase(approval, steward):
                raise UsageError(f"{approval.id} needs a passphrase", "approve it separately")
    except NotFoundError:
        problem = "nothing was decided: one of them is already decided, or has changed"
        raise NotFoundError(problem, "check the selection, and try again") from None
    except SomaError as error:
        error.args = (f"nothing was decided: {error}",)
        raise
    lines, has_failed = [], False
    for approval in approvals:
        try:
            decided = decide(peer.local, approval, approve=approve)
        except SomaError as error:
            lines.append(f"The decision on {approval.id} has failed: {error}.")
            has_failed = True
        else:
            lines += _describe_outcome(approval, decided)
    command = f"peer approve {' '.join(ids)}{'' if approve else ' --deny'}"
    next_path = choose_next_path(form.get("next", ""), "/")
    return FormResult(next_path, "\n".join(lines), command, has_failed, has_failed=has_failed)


def _parse_decision(decision: str) -> bool:
    if decision not in ("approve", "deny"):
        raise NotFoundError(f"unknown decision {decision!r}; use approve or deny")
    return decision == "approve"


def read_corrections(approval: Approval, form: Form) -> dict[str, str]:
    """Return the values that the user has changed, in this form or before the page of a rule.

    Raises:
        UsageError: One has the wrong type. The error names its field.
    """
    if "corrections" in form:
        with suppress(ValueError, TypeError, RecursionError):
            return {name: str(text) for name, text in dict(json.loads(form["corrections"])).items()}
        raise UsageError("the form is damaged", "reload the page")
    corrections = {}
    for number, (name, value) in enumerate(approval.fields.items()):
        edited = form.get(f"value-{number}")
        if edited is not None and (text := parse_edit(value, edited)) is not None:
            with blame_field(f"value-{number}"):
                convert_corrections(approval.fields, {name: text})
            corrections[name] = text
    return corrections


def read_terms(draft: RuleDraft, form: Form) -> RuleDraft:
    """Return a draft with the term of each field, or raise a `UsageError` that names one."""
    numbers = {name: number for number, name in enumerate(draft.approval.fields)}
    for name, value in draft.fields.items():
        choice, limit = f"allow-{numbers[name]}", f"limit-{numbers[name]}"
        term = form.get(choice, "")
        if term == "max":
            term = form.get(limit, "").strip()
            with blame_field(limit):
                check_maximum(draft.format_label(name), value, term)
        elif term not in (EXACT, ANY):
            raise FieldError(choice, f"{draft.format_label(name)} has no answer", "choose one")
        draft = draft.answer(name, term)
    return draft


def _describe_outcome(approval: Approval, decided: Approval) -> list[str]:
    """Return the effect of a decision, with the notes that it has added."""
    if decided.kind == REMOTE_KIND:
        return [f"Your decision on {decided.id} takes effect when {decided.sender} receives it."]
    notes = [note for note in decided.notes if note not in approval.notes]
    if is_rule(approval) and notes:
        return notes
    return [f"{decided.id} is {decided.state}: {decided.summary}.", *notes]
