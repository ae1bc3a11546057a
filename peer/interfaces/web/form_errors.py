"""Word the errors and confirmations of commands for a form, which has fields instead of options."""

from __future__ import annotations

import re
from collections.abc import Sequence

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
    parts = re.split(r"(`peer [^`]*`)", text)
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
            value for name, value in form.items() if name not in omitted and value not in ("", "on")
        ],
    }
    return Page("error.html", "", "That did not work", values)
