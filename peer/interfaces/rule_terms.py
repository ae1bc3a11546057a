"""Ask for the terms of a new rule in the same way in every interface (CALL-37).

A *term* is the owner's answer about one field of a call: `EXACT`, `ANY`, or the largest number as
text. A term describes later calls, and never changes the call that is approved.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.agents.connections.rules import preview_rule
from peer.agents.connections.store import CALL
from peer.home.text import truncate
from peer.trust.approvals.fields import check_maximum, convert_corrections, format_value, is_number
from peer.trust.approvals.presentation import escape_line, escape_value
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.approvals.wording import label_field
from soma_protocol.errors import UsageError
from soma_protocol.records import NamedTuple

EXACT, ANY = "exact", "any"
_PREVIEW_CHARS = 60


class RuleDraft(NamedTuple):
    """A rule that the owner is still describing.

    Attributes:
        approval: The approval, with its original fields.
        corrections: The owner's new text for each corrected field.
        terms: The answers so far, by the field's name.
    """

    approval: Approval
    corrections: Mapping[str, str]
    terms: Mapping[str, str] = {}

    @property
    def fields(self) -> dict[str, object]:
        """The corrected values that need a term. The path's come last, since they rarely vary."""
        approval = self.approval
        values = approval.fields | convert_corrections(approval.fields, self.corrections)
        names = [name for name in values if name not in approval.details.get("open_fields", ())]
        return {
            name: values[name] for name in sorted(names, key=lambda name: name.startswith("path."))
        }

    @property
    def next_name(self) -> str | None:
        """The first field without a term, or None if the rule is complete."""
        return next((name for name in self.fields if name not in self.terms), None)

    @property
    def options(self) -> DecisionOptions:
        """The options of the decision that adds the rule."""
        terms = self.terms.items()
        return DecisionOptions(
            corrections=self.corrections,
            max_fields=tuple(f"{name}={term}" for name, term in terms if term not in (EXACT, ANY)),
            any_fields=tuple(name for name, term in terms if term == ANY),
        )

    def answer(self, name: str, term: str) -> RuleDraft:
        """Return the draft with a field's term, or raise `UsageError` if that does not suit it."""
        if term not in (EXACT, ANY):
            check_maximum(name, self.fields[name], term)
        return self._replace(terms={**self.terms, name: term})

    def format_label(self, name: str) -> str:
        """Return the start of a field's label."""
        return truncate(label_field(self.approval.text, name), _PREVIEW_CHARS)

    def preview_value(self, name: str) -> str:
        """Return the start of a field's escaped value."""
        return truncate(" ".join(escape_value(self.fields[name])), _PREVIEW_CHARS)

    def describe(self) -> str:
        """Return the complete rule as one escaped sentence."""
        approval = self.approval
        if approval.details.get("kind", approval.kind) != CALL:
            return escape_line(f"From now on, you approve {approval.details['lasting']}.")
        return escape_line(f"From now on, {preview_rule(approval, self.options)}.")


def list_typed_choices(draft: RuleDraft, name: str) -> str:
    """Return the answers that a terminal takes for a field."""
    limits = "at [m]ost this, a number as the limit, " if is_number(draft.fields[name]) else ""
    return f"[e]xactly this, {limits}[a]ny value"


def read_typed_answer(draft: RuleDraft, name: str, text: str) -> RuleDraft:
    """Return a draft with one of the `list_typed_choices`, or raise `UsageError`."""
    value, text = draft.fields[name], text.strip().lower()
    term = {"e": EXACT, "a": ANY, "m": format_value(value)}.get(text, text)
    if text not in ("e", "a") and not (is_number(value) and is_number(term)):
        raise UsageError("that is no choice", f"type one of: {list_typed_choices(draft, name)}")
    return draft.answer(name, term)
