"""Word the errors and confirmations of commands for a form, which has fields instead of options."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any

from click import unstyle

from peer.interfaces.formatting.output import MARGIN
from peer.interfaces.operation import Operation
from peer.interfaces.parameters import Parameter
from peer.interfaces.sending import TRACKING_ADVICE
from peer.interfaces.web.models import Form, FormResult, Page
from soma_protocol.errors import SecretError, SomaError

ALLOW_SECRET = "allow_secret"
_OPTION = re.compile(r"(?<![\w'\"-])--[a-z][a-z-]*")
_COMMAND = re.compile(r"(`peer [^`]*`|(?<=: )peer .*)")
# An option, a command with a placeholder such as NAME, or one that a message's page replaces.
_SYNTAX = re.compile(rf"{_OPTION.pattern}|(?:`|: )peer [^`]* [A-Z]{{2,}}\b|^{TRACKING_ADVICE}")
_ASIDE_WITH_OPTION = re.compile(rf" \([^()]*{_OPTION.pattern}[^()]*\)")
_UNTYPED_FIELDS = ("form", "next", "fixed", "asked", "passphrase", ALLOW_SECRET)


def find_named_parameter(text: str, parameters: Sequence[Parameter]) -> Parameter | None:
    """Return the first parameter whose option a text contains."""
    by_option = {each.option: each for each in parameters if each.is_option}
    return next(filter(None, map(by_option.get, _OPTION.findall(text))), None)


def replace_options(text: str, operation: Operation[Any, ..., Any]) -> str:
    """Replace an operation's options with the labels of their fields, except in other commands."""
    options = {each.option: each for each in operation.parameters if each.is_option}

    def name_fields(command: re.Match[str]) -> str:
        named = [options[each] for each in _OPTION.findall(command[0]) if each in options]
        is_own = command[0].startswith(f"`peer {operation.words} ")
        return " and ".join(f"“{each.label}”" for each in named) if is_own and named else command[0]

    parts = _COMMAND.split(_COMMAND.sub(name_fields, text))
    for parameter in options.values():
        values = [*parameter.choices, *filter(None, [parameter.details.metavar])]
        value = f"(?: ({'|'.join(map(re.escape, values))})\\b)?" if values else "()"
        pattern = re.compile(rf"`?(?<![\w'\"-]){parameter.option}(?![\w-]){value}`?")

        def name_field(match: re.Match[str], parameter: Parameter = parameter) -> str:
            choice = f": {match[1]}" if match[1] in parameter.choices else ""
            return f"“{parameter.label}{choice}”"

        parts[::2] = [pattern.sub(name_field, part) for part in parts[::2]]
    return "".join(parts)


def omit_options(text: str) -> str:
    """Return a message without advice in the command line's syntax, except its first clause."""
    first, *others = _ASIDE_WITH_OPTION.sub("", text).split("; ")
    return "; ".join([first, *(clause for clause in others if not _SYNTAX.search(clause))])


def _omit_advice(output: str) -> str:
    """Return a command's output without advice in the command line's syntax. Quotations stay."""
    kept: list[str] = []
    for line in output.split("\n"):
        text = line if MARGIN in line else omit_options(line)
        if MARGIN in line or not kept or not _SYNTAX.search(text):
            kept.append(text)
    return "\n".join(kept)


def reword_output(lines: Iterable[str], operation: Operation[Any, ..., Any]) -> str:
    """Return an operation's output as one text that speaks of fields."""
    plain = map(unstyle, lines)
    return _omit_advice(
        "\n".join(line if MARGIN in line else replace_options(line, operation) for line in plain)
    )


def reword_result(result: FormResult) -> FormResult:
    """Return a confirmation without the advice or equivalent command that needs an option."""
    command = "" if _OPTION.search(result.command) else result.command
    return result._replace(message=_omit_advice(result.message), command=command)


def replace_placeholders(text: str, parameters: Sequence[Parameter]) -> str:
    """Replace the placeholders of positional parameters in a help text, such as TEXT."""
    labels = {each.name.upper(): each.label for each in parameters if not each.is_option}
    labels = {name: f"“{label}”" for name, label in labels.items() if name != label}
    return re.sub(r"\b[A-Z]+\b", lambda match: labels.get(match[0], match[0]), text)


def build_error_page(error: SomaError, form: Form, submission_id: str = "") -> Page:
    """Build the page that reports an error, and gives back the input of the form that failed."""
    omitted = {*_UNTYPED_FIELDS, *form.get("fixed", "").split()}
    is_secret = isinstance(error, SecretError)
    text = omit_options(str(error))
    values = {
        "text": text,
        "field": error.field or ("text" if is_secret and "text" in form else ""),
        "is_secret": is_secret,
        "submission_id": submission_id,
        "texts": [
            value
            for name, value in form.items()
            if name not in omitted and value.strip() not in ("", "on")
        ],
    }
    return Page("error.html", "", "That did not work", values)
