"""Derive the paths to which a rule file applies from its location and its front matter.

A file's scope is a tuple of globs from the top of its repository. `ALL_PATHS` means that it always
applies. An ordinary document, or a rule that its tool loads only on request, has no globs.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Mapping

from peer.coding.lessons.markdown.files import EDITOR_RULE_PATHS
from peer.coding.lessons.markdown.sections import GLOB_FIELDS
from peer.engines.catalog import list_equipment_paths
from soma_protocol import limits
from soma_protocol.messages import InsightTriggers

Globs = tuple[str, ...]

ALL_PATHS: Globs = ("**",)
_MAX_FIELD_CHARS = 20_000
_MAX_EXPANSIONS = 1_000
_LIST_ENTRY = re.compile(r"(?:\{(?:[^{}]|\{[^{}]*\})*\}|[^,])+")
_BRACES = re.compile(r"\{([^{}]*)\}")


def find_rule_directory(path: str) -> str | None:
    """Return the directory that a rule file governs, as "" or with a final slash, or None."""
    locations = (*list_equipment_paths("rules"), *EDITOR_RULE_PATHS)
    offsets = [f"/{path}/".find(f"/{location}/") for location in locations]
    directory = min((path[:offset] for offset in offsets if offset >= 0), default=None)
    # A file such as `.codex/AGENTS.md` is about the project, not about the program's directory.
    for settings in list_equipment_paths("skills") if directory else ():
        if f"/{directory}".endswith(f"/{posixpath.dirname(settings)}/"):
            return str(directory).removesuffix(f"{posixpath.dirname(settings)}/")
    return directory


def derive_globs(path: str, fields: Mapping[str, str]) -> Globs:
    """Return the scope of a file.

    Args:
        path: Its path from the top of its repository, with slashes.
        fields: Its front matter.
    """
    directory = find_rule_directory(path)
    prefix = directory or ""
    if fields.get("alwaysApply", "").lower() == "true" or fields.get("trigger") == "always_on":
        return merge_globs([f"{prefix}**"])
    if globs := [glob for name in GLOB_FIELDS for glob in _parse_globs(fields.get(name, ""))]:
        return merge_globs(glob if glob.startswith(prefix) else prefix + glob for glob in globs)
    is_on_request = path.endswith((".mdc", ".instructions.md")) or "trigger" in fields
    if directory is None or (not directory and (is_on_request or "alwaysApply" in fields)):
        return ()
    return merge_globs([f"{directory}**"])


def merge_globs(globs: Iterable[str]) -> Globs:
    """Return the union of globs. If an insight cannot carry it, return a wider scope."""
    distinct = sorted(set(globs))
    if "**" in distinct:
        return ALL_PATHS
    by_name = {f"**/{posixpath.basename(glob)}" for glob in distinct}
    by_top = {f"{glob.partition('/')[0]}/**" for glob in distinct}
    for candidates in (distinct, by_top, by_name):
        is_short = all(len(glob) <= limits.glob_chars_max for glob in candidates)
        if is_short and len(candidates) <= limits.trigger_paths_max and "**/**" not in candidates:
            return tuple(sorted(candidates))
    return tuple(glob[: limits.glob_chars_max] for glob in distinct[: limits.trigger_paths_max])


def build_triggers(globs: Globs) -> InsightTriggers | None:
    """Return the triggers of the insights from a file with this scope."""
    if globs == ALL_PATHS:
        return InsightTriggers(always=True)
    return InsightTriggers(paths=globs) if globs else None


def _parse_globs(value: str) -> list[str]:
    """Parse a list or comma-separated text. Cursor writes `globs: *.ts`, which is not YAML."""
    value = value[:_MAX_FIELD_CHARS]
    if value.startswith("["):
        value = value[1:].removesuffix("]")
    pending = [entry.strip(" '\"") for entry in _LIST_ENTRY.findall(value)]
    globs = []
    for glob in pending:
        if (match := _BRACES.search(glob)) and len(pending) < _MAX_EXPANSIONS:
            head, tail = glob[: match.start()], glob[match.end() :]
            pending.extend(head + choice.strip() + tail for choice in match[1].split(","))
        elif glob not in ("", "null", "~") and glob.isprintable() and not glob.startswith("!"):
            globs.append(_anchor_glob(glob))
    return globs


def _anchor_glob(glob: str) -> str:
    """Convert a pattern in the style of `.gitignore` to a glob from the top of the repository."""
    glob = re.sub(r"(?<![^/])\*\*(?=[^/*])", "**/*", glob)
    if "/" not in glob.rstrip("/"):
        glob = f"**/{glob}"
    glob = posixpath.normpath(f"{glob}**" if glob.endswith("/") else glob).lstrip("/")
    return "**" if glob in ("**/*", "**/**", "**/*.*", ".") else glob
