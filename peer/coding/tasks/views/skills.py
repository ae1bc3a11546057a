"""Report a peer's skills and their problems, for `peer agent engines` and the health checks."""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.tasks.lifecycle.methods import (
    SkillSource,
    UnusableSkillError,
    list_skill_problems,
    list_skill_sources,
    load_skill,
)
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, one_line
from peer.interfaces.views.models import make_action_item

_MAX_PROBLEM_CHARS = 1_000


def describe_skills(peer: LocalPeer) -> list[Row]:
    """Return one row for each of the peer's skills, usable or not, sorted by name."""
    sources = sorted(list_skill_sources(peer), key=lambda source: source.name)
    return [_describe_skill(peer, source) for source in sources]


def _describe_skill(peer: LocalPeer, source: SkillSource) -> Row:
    row: Row = {
        "name": _make_printable(source.name),
        "source": "squad" if source.squad else "own",
        "squad": source.squad or None,
        "file": _make_printable(source.file) or None,
        "text": source.text or None,
        "description": "",
        "problem": None,
        "remedy": None,
    }
    if source.is_builtin:
        row["source"] = "built-in"
    try:
        document = load_skill(peer, source).document
    except UnusableSkillError as error:
        return row | {"problem": error.problem, "remedy": error.remedy}
    return row | {"description": document.description}


def _make_printable(path: str) -> str:
    """Replace the bytes of a file name that are not UTF-8, which JSON cannot hold."""
    return path.encode(errors="replace").decode()


def list_skill_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield a warning for each skill that cannot be used."""
    for source, error in list_skill_problems(peer):
        subject = f"{source.squad}:{_make_printable(source.name)}"
        text = one_line(error.problem, _MAX_PROBLEM_CHARS)
        yield make_action_item(peer, "invalid_skill", subject, text, error.remedy, severity="warn")
