"""The text of the specification, for the tests that compare it with the code."""

from __future__ import annotations

from pathlib import Path


def read_specification(root: Path) -> str:
    """Return SPEC.md followed by the chapters of the extensions, given the repository's root."""
    files = [root / "SPEC.md", *sorted((root / "docs/spec").glob("*.md"))]
    return "\n\n".join(file.read_text(encoding="utf-8") for file in files)
