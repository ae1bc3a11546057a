"""Rendering and dividing texts loses nothing."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.channels.bots.discord_markup import format_content, restore_text
from peer.channels.bots.markup import StyledText, parse_markdown

TEXTS = st.lists(
    st.sampled_from([*"a1 \n\\*_`|<>[]()#-.:🎉", "```", "http://a.b"]), max_size=60
).map("".join)


@given(TEXTS)
def test_the_pieces_of_a_text_fit_and_have_all_of_it(source: str) -> None:
    content = parse_markdown(source)
    pieces = [piece for _, piece in content.divide(lambda piece: len(format_content(piece)), 20)]
    assert all(len(format_content(piece)) <= 20 for piece in pieces)
    assert "".join("".join(piece.text for piece in pieces).split()) == "".join(content.text.split())


@given(TEXTS)
def test_discords_escapes_can_be_undone(text: str) -> None:
    assert restore_text(format_content(StyledText(text))) == text


@pytest.mark.parametrize(
    "source",
    [
        "<!-- kept -->",
        "[a]: kept",
        "![a](kept)",
        '[a](b "kept")',
        "```sh kept\nb\n```",
        "|a|\n|-|\n|b|kept|",
        ">" * 50 + " kept",
        "*" * 2000 + "kept" + "*" * 2000,
    ],
    ids=range(8),
)
def test_markdown_hides_no_words(source: str) -> None:
    assert "kept" in parse_markdown(f"Report\n\n{source}").text
