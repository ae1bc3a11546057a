"""Word the errors and confirmations of commands for a form, which has fields instead of options."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from click import unstyle

from peer.interfaces.formatting.output import MARGIN
from peer.interfaces.parameters import Parameter
from peer.interfaces.web.models import Form, Page
from soma_protocol.errors import SecretError, SomaError

ALLOW_SECRET = "allow_secret"
_OPTION = re.compile(r"(?<![\w'\"-])--[a-z][a-z-]*")
_ASIDE_WITH_OPTION = re.compile(rf" \([^()]*{_OPTION.pattern}[^()]*\)")
_UNTYPED_FIELDS = ("form", "next", "fixed", "passphrase", ALLOW_SECRET)


def find_named_parameter(text: str, parameters: Sequence[Parameter]) -> Parameter | None:
    """Return the first parameter whose option a text contains."""
    by_option = {each.option: each for each in parameters if each.is_option}
    return next(filter(None, map(by_option.get, _OPTION.findall(text))), None)


def replace_options(text: str, parameters: Sequence[Parameter]) -> str:
    """Replace the options of some parameters with their labels, except in a quoted command."""
    parts = re.split(r"(`peer [^`]*`|(?<=: )peer .*)", text)
    for parameter in (each for each in parameters if each.is_option):
        values = [*parameter.choices, *filter(None, [parameter.details.metavar])]
        value = f"(?: ({'|'.join(map(re.escape, values))})\\b)?" if values else "()"
        pattern = re.compile(rf"`?(?<![\w'\"-]){parameter.option}(?![\w-]){value}`?")

        def name_field(match: re.Match[str], parameter: Parameter = parameter) -> str:
            choice = f": {match[1]}" if match[1] in parameter.choices else ""
            return f"“{parameter.label}{choice}”"

        parts[::2] = [pattern.sub(name_field, part) for part in parts[::2]]
    return "".join(parts)


def omit_options(text: str) -> str:
    """Return a message without the advice that needs an option. Its first clause always stays."""
    first, *others = _ASIDE_WITH_OPTION.sub("", text).split("; ")
    return "; ".join([first, *(clause for clause in others if not _OPTION.search(clause))])


def reword_output(lines: Iterable[str], parameters: Sequence[Parameter]) -> str:
    """Return a command's output without the advice that needs an option. Quotations are kept."""
    reworded = []
    for line in map(unstyle, lines):
        if MARGIN in line:
            reworded.append(line)
        elif not (
            _OPTION.search(text := omit_options(replace_options(line, parameters))) and reworded
        ):
            reworded.append(text)
    return "\n".join(reworded)


def replace_placeholders(text: str, parameters: Sequence[Parameter]) -> str:
    """Replace the placeholders of positional parameters in a help text, such as TEXT."""
    labels = {each.name.upper(): each.label for each in parameters if not each.is_option}
    labels = {name: f"“{label}”" for name, label in labels.items() if name != label}
    return re.sub(r"\b[A-Z]+\b", lambda match: labels.get(match[0], match[0]), text)


def build_error_page(error: SomaError, form: Form) -> Page:
    """Build the page that reports an error, and gives back the input of the form that failed."""
    omitted = {*_UNTYPED_FIELDS, *form.get("fixed", "").split()}
    is_secret = isinstance(error, SecretError)
    text = omit_options(str(error))
    values = {
        "text": text,
        "field": error.field or ("text" if is_secret and "text" in form else ""),
        "is_secret": is_secret,
        "texts": [
            value
            for name, value in form.items()
            if name not in omitted and value.strip() not in ("", "on")
        ],
    }
    return Page("error.html", "", "That did not work", values)
