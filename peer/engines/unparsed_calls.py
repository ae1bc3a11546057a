"""Recognize a tool call that a model has written as text, so that it is not sent as an answer.

Such a call is never run: the model may only be quoting an untrusted text.
"""

from __future__ import annotations

import re
from collections.abc import Collection

# The markers of the common chat templates.
_MARKUP = (
    r"<\W{0,2}(?:tool[_ \u2581]?(?:calls?|use|code)|function[_ ]?calls?|python_tag)"
    r"|<tools>|<function[= ]|<(?:\w+:)?invoke\b|\[TOOL_(?:CALLS|REQUEST)\]|```tool_(?:call|code)"
    r"|<\|channel\|>commentary"
)
_JSON_CALL = (
    r"""\[?\s*\{\s*"name"\s*:\s*"\w+"\s*,\s*"(?:arguments|parameters)"\s*:\s*\{.*\}\s*\]?\Z"""
)
_CALL_ALONE = re.compile(rf"\s*(?:{_MARKUP}|{_JSON_CALL})", re.DOTALL | re.IGNORECASE)
_ANY_MARKUP = re.compile(_MARKUP, re.IGNORECASE)
_NAMED_FORMS = (
    # In JSON or YAML. A text about a person named "shell" has no arguments.
    r"""\b(?:name|tool|tool_name|function|action)["']?\s*:\s*["']?(?:\w+\.)?(NAME)\b["']?"""
    r"""(?=\s*\}|.{0,200}?\b(?:arguments|parameters|args|(?:action[ _]|tool_)?input)["']?\s*:)""",
    r"""\b(?:arguments|parameters)["']\s*:\s*\{.{0,2000}?\}\s*,\s*["']name["']\s*:\s*["'](NAME)["']""",
    r"""(?<![\w.])(?:functions\.)?(NAME)\(\s*(?:\w+\s*[=:]|["'{])""",  # As a function.
    r"""(?:^|[{<`])["'`]?(NAME)\b["'`]?\s*[:>]?\s*(?:\{\s*"|<\w+>|\w+=)""",  # A name, then a body.
)
_NAMED_CALLS = [
    re.compile(form.replace("NAME", r"\w+"), re.DOTALL | re.IGNORECASE | re.MULTILINE)
    for form in _NAMED_FORMS
]


def is_call_alone(text: str) -> bool:
    """Return whether a text starts with the markup of a tool call, or is one call in JSON."""
    return bool(_CALL_ALONE.match(text))


def find_unparsed_call(text: str, tool_names: Collection[str]) -> str | None:
    """Return the tool that a text tries to call, "" if that is unknown, or None if it has no call.

    Args:
        text: A model's reply, in which its server has found no call.
        tool_names: The tools that exist.
    """
    for pattern in _NAMED_CALLS:
        for match in pattern.finditer(text):
            if match[1] in tool_names:
                return match[1]
    return "" if is_call_alone(text) or _ANY_MARKUP.search(text) else None
