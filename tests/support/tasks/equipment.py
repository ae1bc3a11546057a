"""A repository and a home with each kind of rule and skill."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from tests.engines.sandbox.support import commit_all


def define(description: str, body: str = "Do it.", fields: str = "") -> str:
    """Return the file of a skill."""
    return f"---\ndescription: {description}\n{fields}---\n{body}\n"


REPOSITORY_FILES = {
    "CLAUDE.md": "main-rule\n\nSee @docs/style.md.",
    "docs/style.md": "imported-rule",
    ".claude/rules/tests.md": "directory-rule",
    ".claude/skills/migrate/SKILL.md": define("project-skill", "skill-body"),
    ".claude/skills/migrate/scripts/run": "#!/bin/sh\necho script-output\n",
}
PERSONAL_FILES = {
    ".claude/CLAUDE.md": "personal-rule",
    ".claude/skills/notes/SKILL.md": define("personal-skill", "personal-body"),
}
REPOSITORY_MARKS = (
    "main-rule",
    "imported-rule",
    "directory-rule",
    "project-skill",
)
PERSONAL_MARKS = ("personal-rule", "personal-skill")


def write_files(top: Path, files: Mapping[str, str]) -> None:
    """Create files. Scripts are executable, and the text `-> TARGET` stands for a link."""
    for name, text in files.items():
        path = top / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("-> "):
            path.symlink_to(text.removeprefix("-> "))
        else:
            path.write_bytes(text.encode())
            path.chmod(0o755 if text.startswith("#!") else 0o644)


def create_project(base: Path, files: Mapping[str, str] = REPOSITORY_FILES) -> Path:
    """Return a new repository in which the files are committed."""
    write_files(base / "shop", files)
    commit_all(base / "shop")
    return base / "shop"
