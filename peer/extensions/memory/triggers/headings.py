"""Find the files that an imported section is about, from the words of its heading.

"Data models" suggests the directory `models`, and "Testing" suggests the usual names of tests.
"""

from __future__ import annotations

import re

from peer.knowledge.insights.matching import extract_heading

_MAX_WORDS = 8
_GLOBS_BY_WORD = {
    r"test(?:s|ing)?": "test tests __tests__ spec test_*.py *_test.go *.test.ts *.test.tsx"
    " *.test.js *.spec.ts *.spec.js",
    r"docs|documentation": "doc docs *.md *.mdx *.rst",
    r"dependenc(?:y|ies)": "package.json pyproject.toml Cargo.toml go.mod Gemfile",
    r"database|migrations?": "db migrations migrate alembic *.sql",
    r"ci": ".github/workflows .gitlab-ci.yml",
    r"changelog": "CHANGELOG.md .changeset",
    r"configuration": "config",
    r"authentication": "auth",
    r"styling|css": "*.css *.scss",
    r"react": "*.tsx *.jsx",
    r"typescript": "*.ts *.tsx",
    r"python": "*.py",
    r"rust": "*.rs",
}


def list_heading_globs(text: str) -> list[str]:
    """Return globs for the directories and files that an imported insight's heading names."""
    levels = extract_heading(text).lower().split(" > ")
    # A document's title usually names the project, as does the directory of all of its code.
    words = re.findall(r"[a-z][a-z0-9_]+", " ".join(levels[1:][-2:] or levels))[-_MAX_WORDS:]
    names = []
    for word in words:
        names += [word, word[:-1] if word.endswith("s") else f"{word}s"]
        for pattern, globs in _GLOBS_BY_WORD.items():
            if re.fullmatch(pattern, word):
                names += globs.split()
    return [f"**/{name}" for name in dict.fromkeys(names)]
