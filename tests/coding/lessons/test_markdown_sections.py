"""Markdown is split into sections at its headings, and no text is lost in a long section."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.coding.lessons.markdown.sections import (
    MAX_CODE_CHARS,
    MAX_PART_CHARS,
    Section,
    parse_document,
    split_section,
)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "Intro\n# A\n## B ##\nb\n### C#\nc\n## D\nd",
            [("", "Intro"), ("A > B", "b"), ("A > B > C#", "c"), ("A > D", "d")],
        ),
        ("A\r\n===\r\n\r\nB\r\n---\r\nb\r\n\r\n---\r\n", [("A > B", "b\n\n---")]),
        ("# A\n````sh\n# no\n```\n<!-- x\n````", [("A", "````sh\n# no\n```\n<!-- x\n````")]),
        ("# A\na <!-- x -->\n<!-- y\n# z\n-->\n`<!--`", [("A", "a\n`<!--`")]),
        ("# A\nWrite <!-- first.\n# B\nb", [("A", "Write <!-- first."), ("B", "b")]),
        ("# CLAUDE.md\n@AGENTS.md\n- [Tests](#tests)\n## Tests\nt\n## Empty", [("Tests", "t")]),
        ("# Rules\n## Never deploy on Fridays\n", [("Rules", "Never deploy on Fridays")]),
        (
            '---\nname: "Port: 81"\ndescription: >\n  It\n  moved\nmetadata:\n  name: x\n---\nb',
            [("Port: 81", "It moved\n\nb")],
        ),
        ("---\nJust a rule.\n\n---\n", [("", "---\nJust a rule.\n\n---")]),
    ],
)
def test_sections_have_the_headings_above_them(text: str, expected: list[tuple[str, str]]) -> None:
    assert [
        (section.heading, section.body) for section in parse_document(text).sections
    ] == expected


@pytest.mark.costly
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["ab ", "a", "A b. ", "界", "\n", "- c\n", "```\n"]),
            st.integers(1, 600),
        ),
        max_size=6,
    )
)
def test_long_section_is_split_without_losing_text(runs: list[tuple[str, int]]) -> None:
    body = "x" + "".join(text * count for text, count in runs)
    parts = [part.removeprefix("Title\n\n") for part in split_section(Section("Title", body))]
    assert "".join("".join(parts).split()) == "".join(body.split())
    assert max(map(len, parts)) <= MAX_PART_CHARS + 1 + ("```" in body) * MAX_CODE_CHARS


@pytest.mark.parametrize("fence", ["```", "~~~~"])
@pytest.mark.parametrize("sentences", [1, 60, 150])
def test_code_block_stays_whole_and_with_its_introduction(fence: str, sentences: int) -> None:
    block = f"Never do this:\n\n{fence}sh\n" + "make clean\n\n" * 120 + fence
    prose = "Some advice. " * sentences
    parts = split_section(Section("", f"{prose}\n\n{block}\n\n{prose}"))
    assert sum(block in part for part in parts) == 1
