"""Recognize a tool call amid a model's text, so that it is not sent as an answer (BRIEF-5).

Such a call is not run, because the model may only be quoting an untrusted text. An answer may well
discuss code, so a call needs a template's exact token, or a real tool with one of its parameters.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

# The tokens of the common chat templates.
_TOKEN = re.compile(
    r"</?tool_(?:call|use)>|<function(?:=\w|_calls?>)|<(?:\w+:)?invoke name=|^<tools>\s*+[\[{]"
    r"|\[TOOL_(?:CALLS|REQUEST)\]|<[|\uff5c](?:tool[_\u2581]call|python_tag|channel\|>commentary)",
    re.MULTILINE,
)
_MARGINS = re.compile(r"^[ \t]*+(?:[|>][ \t]*+)++", re.MULTILINE)
_CODE = re.compile(r"```(?!tool_).*?```|`[^`\n]++`", re.DOTALL)
# The definition of a tool has the same keys, but a schema as its parameters.
_JSON_CALL = re.compile(
    r'\{\s*+"name"\s*+:\s*+"\w++"\s*+,\s*+"(?:arguments"|parameters"(?!\s*+:\s*+\{\s*+"(?:type|prop)))'
)
_KEY = r"""\s*+["']?(?P<key>\w++)["']?"""
_NAMED_CALLS = (
    # In JSON or YAML, with the name before or after the arguments.
    r"""(?i:\b(?:name|tool|tool_name|function|action))["']?\s*+:\s*+["']?(?P<name>\w++)["']?"""
    r"""[\s,]*+["']?(?i:arguments|parameters|args|(?:action[ _]|tool_)?input)["']?\s*+:""",
    r"""\}\s*+,\s*+["']name["']\s*+:\s*+["'](?P<name>\w++)["']\s*+\}""",
    # As a function, a command or an XML tag.
    rf"""(?<![\w.])(?<!def )(?:functions\.)?(?P<name>\w++)[( ]{_KEY}\s*+=""",
    rf"""\b(?P<name>\w++)["'`]?[ :(>]*+\s*+[{{<]{_KEY}\s*+[:>]""",
    r"""(?m)^(?P<name>\w++)\((?:["'].*["'])?\)$""",
)
_NAMED_PATTERNS = tuple(map(re.compile, _NAMED_CALLS))


def remove_margins(text: str) -> str:
    """Remove the marks `|` and `>` of a prompt's quotations, which a model may imitate."""
    return _MARGINS.sub("", text)


def find_unparsed_call(text: str, tools: Mapping[str, Collection[str]]) -> str | None:
    """Return the tool that a text tries to call, "" if that is unknown, or None if it has no call.

    Args:
        text: A model's reply, in which its server has found no call.
        tools: The names of each tool's parameters, by its name, as far as they are known.
    """
    text = remove_margins(text)
    for pattern in _NAMED_PATTERNS:
        for match in pattern.finditer(text):
            name, key = match["name"], match.groupdict().get("key")
            if name in tools and (key is None or key in tools[name]):
                return name
    prose = _CODE.sub("", text).strip() or text
    has_call = _TOKEN.search(prose) or _JSON_CALL.search(prose) or "```tool_" in prose
    return "" if has_call else None
