"""The escape sequences that an agent's interface can send to the user's terminal."""

from __future__ import annotations

import pytest

from peer.extensions.tasks.terminal.screen_filter import MAX_SEQUENCE_CHARS, ScreenFilter

DRAWING = (
    "\x1b[?1049h\x1b[2J\x1b[3;4H\x1b[38;2;1;2;3m✦ é\t\r\n\x1b[0m\x1b7\x1b[>1u\x1b[6n\x1b[2 q"
    "\x1b]11;?\x07\x1b]8;;https://example.org/a\x1b\\link\x1b]8;;\x1b\\\x1b[?2026$p"
).encode()
ATTACKS = {
    "set the clipboard": b"\x1b]52;c;ZXZpbA==\x07",
    "read the clipboard": b"\x1b]52;c;?\x1b\\",
    "report a title": b"\x1b]2;touch x\x07\x1b[21t",
    "echo a setting": b"\x1bP$qtouch x\x1b\\",
    "pass through tmux": b"\x1bPtmux;\x1b\x1b]52;c;ZXZpbA==\x07\x1b\\",
    "read a file as an image": b"\x1b_Ga=q,t=f;L2V0Yy9wYXNzd2Q=\x1b\\",
    "download a file": b"\x1b]1337;File=name=eA==:eA==\x07",
    "link to a file": b"\x1b]8;;file:///tmp/run.command\x07",
    "read the screen by checksums": b"\x1b[1;1;1;1;1;1*y",
    "print": b"\x1b[5i",
    "answerback": b"\x05",
    "use a C1 character": "\x9d52;c;ZXZpbA==\x9c".encode(),
    "use a C1 byte": b"\x9d52;c;ZXZpbA==\x9c",
    "be assembled by the removal": b"\x1b\x1b[5i]52;c;ZXZpbA==\x07",
    "hide behind a control character": b"\x1b\x00]52;c;ZXZpbA==\x07\x1b[2\n1t",
    "exceed the buffer": b"\x1b]52;c;" + b"A" * (MAX_SEQUENCE_CHARS + 9) + b"\x07",
}
for_each_chunk_size = pytest.mark.parametrize("size", [1, 3, 1 << 16])


def filter_in_chunks(output: bytes, size: int) -> bytes:
    screen_filter = ScreenFilter()
    chunks = (output[start : start + size] for start in range(0, len(output), size))
    return b"".join(map(screen_filter.filter_output, chunks))


@for_each_chunk_size
def test_drawing_sequences_pass_unchanged(size: int) -> None:
    assert filter_in_chunks(DRAWING, size) == DRAWING


@for_each_chunk_size
@pytest.mark.parametrize("attack", ATTACKS)
def test_other_sequences_are_removed_and_later_output_is_shown(attack: str, size: int) -> None:
    """SANDBOX-10."""
    output = filter_in_chunks(ATTACKS[attack] + DRAWING, size)
    assert output.endswith(DRAWING)
    assert all(char.isprintable() or char in "\a\n" for char in output[: -len(DRAWING)].decode())
