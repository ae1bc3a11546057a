"""Choose the control, label and help of the field for each parameter of an operation."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

from peer.interfaces.operation import Operation, list_operations
from peer.interfaces.parameters import Parameter, parse_line
from peer.interfaces.web.forms.wording import omit_options, replace_options
from peer.interfaces.web.models import Choices

Control = Literal["input", "textarea", "select", "checkbox", "file"]


class Field(NamedTuple):
    """A visible field of a form.

    Attributes:
        value: Its initial text. A checkbox is ticked if it is not empty.
        choices: The labels of a select's options, by value.
        attributes: Further attributes of an input, such as the bounds of a number.
    """

    name: str
    control: Control
    label: str
    help: str
    is_required: bool
    value: str
    choices: Mapping[str, str]
    attributes: Mapping[str, object]


def list_form_operations() -> dict[str, Operation[Any, ..., Any]]:
    """Return the operations that allow forms, by their words."""
    return {each.words: each for each in list_operations() if "form" in each.callers}


def make_form_id(words: str, fixed: Mapping[str, object]) -> str:
    """Return the element id of an operation's form, which is the same on every load of its page."""
    subject = repr(sorted((name, str(value)) for name, value in fixed.items()))
    suffix = hashlib.sha256(subject.encode()).hexdigest()[:12] if fixed else "form"
    return "-".join([*words.split(), suffix])


def list_fields(
    operation: Operation[Any, ..., Any],
    fixed: Mapping[str, object],
    ask: Mapping[str, str | tuple[str, str]] | None,
    values: Mapping[str, object],
    choices: Mapping[str, Choices],
) -> list[Field] | None:
    """Return the visible fields of an operation's form, or None if a required one has no choices.

    Args:
        operation: The operation.
        fixed: The values of the hidden fields.
        ask: The fields to show, in order, each with its label, its label and help, or "" for those
            of its parameter. None selects all.
        values: The initial values.
        choices: The values that a field accepts now. An optional field without any is left out.
            The value "" gives the label for leaving the field empty.
    """
    parameters = {each.name: each for each in operation.parameters if each.name not in fixed}
    if ask is None:
        ask = {name: "" for name, each in parameters.items() if each.has_field}
    fields = []
    for name, wording in ask.items():
        if (parameter := parameters.get(name)) is None:
            continue
        labels = label_choices(choices.get(name, parameter.choices))
        if name in choices and not labels.keys() - {""}:
            if parameter.is_required:
                return None
            continue
        field = _build_field(operation, parameter, labels, values.get(name))
        if wording:
            label, help = (wording, "") if isinstance(wording, str) else wording
            field = field._replace(label=label, help=help)
        fields.append(field)
    return fields


def label_choices(choices: Choices) -> dict[str, str]:
    """Return the label of each choice, which is its value unless it has another."""
    return dict(choices) if isinstance(choices, Mapping) else {each: each for each in choices}


def _build_field(
    operation: Operation[Any, ..., Any], parameter: Parameter, labels: dict[str, str], value: object
) -> Field:
    if value is None and not parameter.is_required:
        value = parameter.default
    if isinstance(value, list | tuple):
        value = ", ".join(value)
    text = "" if value is None or value is False else str(value)
    if labels and text not in labels and not (parameter.is_required and len(labels) == 1):
        labels = {"": "Choose…" if parameter.is_required else "None"} | labels
    control = "select" if labels else _choose_control(parameter)
    help = parameter.details.hint
    if help is None:
        help = omit_options(replace_options(parameter.help, operation))
    if parameter.is_multiple and control == "input":
        help = f"{help} Separate several with commas.".lstrip()
    attributes = _describe_number(parameter) if parameter.kind in (int, float) else {}
    return Field(
        parameter.name,
        control,
        parameter.label,
        help,
        parameter.is_required_in_form,
        text,
        labels,
        attributes,
    )


def _choose_control(parameter: Parameter) -> Control:
    if parameter.details.is_attachment:
        return "file"
    if parameter.is_flag:
        return "checkbox"
    is_long = parameter.details.is_text and parameter.details.parse is not parse_line
    return "textarea" if is_long and not parameter.is_option else "input"


def _describe_number(parameter: Parameter) -> dict[str, object]:
    lowest, highest = parameter.details.bounds or (None, None)
    step = 1 if parameter.kind is int else "any"
    return {"type": "number", "step": step, "min": lowest, "max": highest}
