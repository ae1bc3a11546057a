"""Tests that the glossary stays small and covers the terms that the guides introduce."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.docs.pages import ROOT

CONCEPTS = ROOT / "docs" / "concepts.md"
GUIDES = [
    ROOT / "README.md",
    ROOT / "docs" / "tutorial.md",
    CONCEPTS,
    *sorted((ROOT / "docs" / "guides").glob("*.md")),
]
MAX_TERMS = 60
MAX_NEWCOMER_TERMS = 10
CODE = re.compile(r"```.*?```|`[^`]*`", re.DOTALL)
# A term is one or two words in bold or italics. Longer phrases are emphasis, and capitalised ones
# are labels of the dashboard or open a paragraph.
INTRODUCED_TERM = re.compile(r"(?<![\w*])(\*\*?)([a-z-]+(?:\s[a-z-]+)?)\1(?![\w*])")


def read_glossary() -> list[tuple[str, str]]:
    """Return the term and the definition in each row of the glossary."""
    _, glossary = CONCEPTS.read_text(encoding="utf-8").split("\n## Glossary\n")
    rows = re.findall(r"^\| (.+?) \| (.+) \|$", glossary, re.MULTILINE)
    return [row for row in rows if row != ("term", "meaning")]


def find_introduced_terms(markdown: str) -> set[str]:
    """Return the terms that a page sets in bold or italics, outside code."""
    matches = INTRODUCED_TERM.findall(CODE.sub("`", markdown))
    return {" ".join(term.split()) for _, term in matches}


def test_glossary_has_a_limited_number_of_distinct_terms() -> None:
    terms = [term for term, _ in read_glossary()]
    assert 0 < len(terms) == len(set(terms)) <= MAX_TERMS


def test_glossary_defines_each_term_in_one_sentence() -> None:
    assert [term for term, text in read_glossary() if ". " in text or text[-1] != "."] == []


@pytest.mark.parametrize("guide", GUIDES, ids=lambda guide: guide.name)
def test_terms_that_a_guide_introduces_are_in_the_glossary(guide: Path) -> None:
    known = {term + ending for term, _ in read_glossary() for ending in ("", "s")}
    assert find_introduced_terms(guide.read_text(encoding="utf-8")) - known == set()


def test_newcomer_reads_few_terms_until_two_agents_have_answered() -> None:
    opening, _ = (ROOT / "README.md").read_text(encoding="utf-8").split("\nanswered by ")
    prose = re.sub(r"/home/|<!--.*?-->|\]\(.*?\)", "", opening).lower()
    terms = [term for term, _ in read_glossary() if re.search(rf"\b{term}s?\b", prose)]
    assert "agent" in terms
    assert len(terms) <= MAX_NEWCOMER_TERMS, terms


def test_terms_are_found_in_bold_and_italics_but_not_in_code_or_labels() -> None:
    markdown = "A **pool** has a *cluster\nkey*. Select **Accept**, **not the other one**: `*a*`."
    assert find_introduced_terms(markdown) == {"pool", "cluster key"}
