"""Parse a `SKILL.md` in the Agent Skills format (https://agentskills.io/specification).

Many published skills depart from the specification in ways that agent programs accept, so such a
departure is accepted. A skill is refused if its meaning cannot be determined.

The text may come from another peer. Its YAML is loaded as plain strings, lists and mappings: tags
construct nothing, and an alias is a reference that is never expanded, because only strings are
read. `allowed-tools` is never read, since a skill cannot grant permissions.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, NamedTuple

from soma_protocol.errors import UsageError

MAX_SKILL_BYTES = 100_000
DIRECTORY_PLACEHOLDER = "${CLAUDE_SKILL_DIR}"
SHARE_FILES_KEY = "peer-share-files"  # Under `metadata`.
_MAX_FRONT_MATTER_CHARS = 16_000
_MAX_LIBYAML_CHARS = 1_500  # Its loader has no limit on nesting, and could overflow the stack.
_MAX_FIELD_CHARS = {"description": 1024, "compatibility": 500}  # As specified.
_DELIMITER = re.compile(r"^---[ \t]*$", re.MULTILINE)
# A top-level field with its continuation lines. Only a description may start on the next line.
_FIELD = re.compile(
    r"^([\w-]+):(?:[ \t]+|(?<=^description:)\n[ \t]+)([^\s#].*(?:\n+[ \t].*)*)", re.MULTILINE
)


class SkillError(UsageError):
    """A skill cannot be used. `problem` and `remedy` say why and how to fix it."""


class SkillDocument(NamedTuple):
    """The content of a `SKILL.md`.

    Attributes:
        description: The purpose of the skill, on one line.
        body: The instructions, without the front matter.
        compatibility: The skill's requirements for its environment, or "".
        is_manual: Whether only the user may select it (`disable-model-invocation`).
        shares_files: Whether the agents of other peers' tasks get its bundled files.
    """

    description: str
    body: str
    compatibility: str = ""
    is_manual: bool = False
    shares_files: bool = False


def parse_skill(text: str) -> SkillDocument:
    """Parse the text of a `SKILL.md`, with any line endings and an optional byte order mark.

    Raises:
        SkillError: The front matter is malformed, or the skill is empty.
    """
    front_matter, body = _split_front_matter(text)
    fields = _load_fields(front_matter)
    description = _get_text(fields, "description")
    if not body and not description:
        raise SkillError("it has no instructions", "write them below the front matter")
    metadata = fields.get("metadata")
    first_line = " ".join(body.partition("\n")[0].lstrip("#").split())
    return SkillDocument(
        description=(description or first_line)[: _MAX_FIELD_CHARS["description"]],
        body=body or description,
        compatibility=_get_text(fields, "compatibility")[: _MAX_FIELD_CHARS["compatibility"]],
        is_manual=_is_true(fields, "disable-model-invocation"),
        shares_files=isinstance(metadata, dict) and _is_true(metadata, SHARE_FILES_KEY),
    )


def parse_front_matter(text: str) -> tuple[dict[str, Any], str]:
    """Return the fields and the body of any Markdown file, or raise SkillError."""
    front_matter, body = _split_front_matter(text)
    return _load_fields(front_matter), body


def _split_front_matter(text: str) -> tuple[str, str]:
    """Return the YAML front matter, which may be empty, and the body."""
    text = re.sub(r"\r\n?", "\n", text.removeprefix("\ufeff")).lstrip("\n")
    if not _DELIMITER.match(text):
        return "", text.strip()
    parts = _DELIMITER.split(text, maxsplit=2)
    if len(parts) < 3:
        raise SkillError("its front matter does not end", "add a line with --- after the fields")
    if len(parts[1]) > _MAX_FRONT_MATTER_CHARS:
        raise SkillError(
            f"its front matter is longer than {_MAX_FRONT_MATTER_CHARS:,} characters",
            "move the text below it",
        )
    # A text that is copied from a web page has no-break spaces, which YAML takes for letters.
    return parts[1].replace("\xa0", " "), parts[2].strip()


def _load_fields(front_matter: str) -> dict[str, Any]:
    """Return the fields of the front matter, quoting their values if necessary."""
    if not front_matter.strip():
        return {}
    try:
        fields = _load_yaml(front_matter)
    except SkillError:
        fields = _load_yaml(_FIELD.sub(_quote_value, front_matter.expandtabs(2)))
    if not isinstance(fields, dict | None):
        raise SkillError("its front matter has no fields", "write lines such as `name: NAME`")
    return fields or {}


def _load_yaml(source: str) -> object:
    import yaml  # Deferred: ticks list skills by name and never parse them.

    # `peer status` reads every skill of an agent, and libyaml is much faster.
    if yaml.__with_libyaml__ and len(source) <= _MAX_LIBYAML_CHARS:
        with suppress(yaml.YAMLError, RecursionError, ValueError):
            return yaml.load(source, yaml.CBaseLoader)  # noqa: S506 (this loader ignores all tags)
    try:
        return yaml.load(source, yaml.BaseLoader)  # noqa: S506 (this loader ignores all tags)
    except (yaml.YAMLError, RecursionError, ValueError, OverflowError) as error:
        # The parser's own message quotes the file, and this one may be sent to another peer.
        mark = getattr(error, "context_mark", None) or getattr(error, "problem_mark", None)
        position = f" near line {mark.line + 1}" if mark else ""
        raise SkillError(
            f"its front matter is not valid YAML{position}",
            "check the quotes, brackets and indentation",
        ) from error


def _quote_value(field: re.Match[str]) -> str:
    """Quote a value such as `Use when: ...` or `[file] [format]`, which Claude Code accepts."""
    key, value = field.groups()
    is_unclosed = value[0] in "[{" and not {"]", "}"} & set(value)
    is_quoted = value[0] in "\"'" and (value[0] not in value[1:] or value.endswith(value[0]))
    if is_unclosed or is_quoted:
        return field[0]
    with suppress(SkillError):
        _load_yaml(field[0])
        return field[0]
    value = re.sub(r"^[|>][+-]?\s", "", value)
    padding = "\n" * field[0].count("\n")  # Later errors keep their line numbers.
    return f"{key}: {json.dumps(' '.join(value.split()), ensure_ascii=False)}{padding}"


def _get_text(fields: dict[str, Any], key: str) -> str:
    """Return a field as one line of valid Unicode, or "" if it is missing or not a string."""
    value = fields.get(key)
    if not isinstance(value, str):
        return ""
    # JSON-style escapes give surrogates, of which only pairs are characters.
    value = value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    return " ".join(re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", value).split())


def _is_true(fields: dict[str, Any], key: str) -> bool:
    return _get_text(fields, key).lower() in ("true", "yes", "on")
