"""Rendering and dividing texts loses nothing."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from peer.channels.bots.discord_markup import format_content, restore_text
from peer.channels.bots.markup import StyledText

TEXTS = st.lists(
    st.sampled_from([*"a1 \n\\*_`|<>[]()#-.:🎉", "```", "http://a.b"]), max_size=60
).map("".join)


@given(TEXTS)
def test_the_pieces_of_a_text_fit_and_have_all_of_it(source: str) -> None:
    content = StyledText(source)
    pieces = [piece for _, piece in content.divide(lambda piece: len(format_content(piece)), 20)]
    assert all(len(format_content(piece)) <= 20 for piece in pieces)
    assert "".join("".join(piece.text for piece in pieces).split()) == "".join(content.text.split())


@given(TEXTS)
def test_discords_escapes_can_be_undone(text: str) -> None:
    assert restore_text(format_content(StyledText(text))) == text
