"""Recognize a tool call that a model has written as text, so that it is not sent as an answer.

Such a call is never run: the model may only be quoting an untrusted text.
"""

from __future__ import annotations

import re
from collections.abc import Collection

# The markers of the common chat templates.
_MARKUP = (
    r"<\W{0,2}(?:tool[_ \u2581]?(?:calls?|use|code)|function[_ ]?calls?|python_tag)"
    r"|<function[= ]|<(?:\w+:)?invoke\b|\[TOOL_(?:CALLS|REQUEST)\]|```tool_(?:call|code)"
    r"|<\|channel\|>commentary"
)
_JSON_CALL = (
    r"""\[?\s*\{\s*"name"\s*:\s*"\w+"\s*,\s*"(?:arguments|parameters)"\s*:\s*\{.*\}\s*\]?\Z"""
)
_CALL_ALONE = re.compile(rf"\s*(?:{_MARKUP}|{_JSON_CALL})", re.DOTALL | re.IGNORECASE)
_NAMED_CALLS = (
    # In JSON or YAML. A text about a person named "shell" has no arguments.
    r"""\b(?:name|tool|tool_name|function|action)["']?\s*:\s*["']?(?:\w+\.)?(NAME)\b["']?"""
    r"""(?=\s*\}|.{0,200}?\b(?:arguments|parameters|args|(?:action[ _]|tool_)?input)["']?\s*:)""",
    r"""\b(?:arguments|parameters)["']\s*:\s*\{.*?\}\s*,\s*["']name["']\s*:\s*["'](NAME)["']""",
    r"""(?<![\w.])(?:functions\.)?(NAME)\(\s*(?:\w+\s*[=:]|["'{])""",  # As a function.
    r"""(?:^|[{<])["'`]?(NAME)["'`]?\s*[:>]?\s*(?:\{\s*"|<\w+>|\w+=")""",  # A name, then a body.
)


def is_call_alone(text: str) -> bool:
    """Return whether a text starts with the markup of a tool call, or is one call in JSON."""
    return bool(_CALL_ALONE.match(text))


def find_unparsed_call(text: str, tool_names: Collection[str]) -> str | None:
    """Return the tool that a text tries to call, "" if that is unknown, or None if it has no call.

    Args:
        text: A model's reply, in which its server has found no call.
        tool_names: The tools that exist.
    """
    names = "|".join(map(re.escape, tool_names))
    for pattern in _NAMED_CALLS if names else ():
        if match := re.search(pattern.replace("NAME", names), text, re.DOTALL | re.MULTILINE):
            return match[1]
    return "" if is_call_alone(text) or re.search(_MARKUP, text, re.IGNORECASE) else None
