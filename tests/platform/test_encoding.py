"""Encodings of files and pipes, which must not depend on the locale or the code page."""

from __future__ import annotations

import ast
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from peer.interfaces.cli.errors import EXIT_BROKEN_PIPE
from peer.interfaces.cli.signing import MAX_PASSPHRASE_BYTES, read_passphrase
from peer.platform.encoding import (
    decode_bytes,
    decode_losslessly,
    encode_losslessly,
)
from soma_protocol.errors import UsageError

TEXT = "café is open 😀"
PEER = (sys.executable, "-m", "peer")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_byte_order_mark_selects_the_encoding(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "text"
    path.write_bytes(f"\ufeff{TEXT}\r\n".encode(encoding))
    assert decode_bytes(path.read_bytes()).text == f"{TEXT}\r\n"
    assert read_passphrase(str(path)) == TEXT.encode()


ENGLISH = "Check each invoice against the order before you pay it. " * 20


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("Name;Amount\r\nMüller;40 €\r\nHall;40 £\r\n", "cp1252"),
        ("id,name\n1,José\n2,Åsa\n", "cp1252"),
        (f"{ENGLISH}Don’t pay “Smith” – ever.", "cp1252"),
        ("name,amount\n山田太郎,500\n", "cp932"),
        (f"{ENGLISH}Ask 山田さん first.", "cp932"),
        (f"{ENGLISH}Спросите Ивана.", "cp1251"),
        ("Imię;Kwota\nWałęsa;40 zł\n", "cp1250"),
        ("Name\tAmount\r\nGómez\t55\r\n", "utf-16-le"),
        ("こんにちは", "iso2022_jp"),
    ],
)
def test_undeclared_encoding_is_guessed_with_a_remark(text: str, encoding: str) -> None:
    decoded = decode_bytes(text.encode(encoding))
    assert decoded.text == text
    assert "guessed" in decoded.remark


@pytest.mark.parametrize(
    ("data", "charset", "text"),
    [
        ("5 € ①".encode(), "iso-8859-1", "5 € ①"),
        ("5 €".encode("cp1252"), "ISO-8859-1", "5 €"),
        ("①髙".encode("cp932"), "x-sjis", "①髙"),
        ("Hi".encode("utf-16-le"), "utf-16", "Hi"),
        ("Hi".encode("utf-32"), "utf-8", "Hi"),
        ("<meta charset=koi8-r>да".encode("koi8-r"), "", "<meta charset=koi8-r>да"),
    ],
)
def test_known_encoding_needs_no_remark(data: bytes, charset: str, text: str) -> None:
    decoded = decode_bytes(data, charset)
    assert (decoded.text, decoded.remark) == (text, "")


def test_stray_byte_does_not_garble_the_other_characters() -> None:
    decoded = decode_bytes("Grüße, caf".encode() + b"\xe9!")
    assert decoded.text == "Grüße, caf\ufffd!"
    assert "replaced" in decoded.remark


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_beginning_may_end_inside_a_character(encoding: str) -> None:
    decoded = decode_bytes("5 €".encode(encoding)[:-1], is_cut=True)
    assert (decoded.text, decoded.remark) == ("5 ", "")


@given(st.binary(), st.sampled_from(["", "utf-16", "iso-2022-jp", "idna", "hz-gb-2312", "\udc80"]))
def test_any_bytes_give_valid_text(data: bytes, charset: str) -> None:
    text = decode_bytes(data, charset).text
    assert text.encode().decode() == text


@pytest.mark.integration
def test_utf8_loads_no_library() -> None:
    code = (
        "import sys; from peer.platform.encoding import decode_bytes; decode_bytes(b'\\xc3\\xa9');"
        "sys.exit(bool({'chardet', 'webencodings'} & set(sys.modules)))"
    )
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0


def test_long_utf16_passphrase_is_rejected_instead_of_truncated(tmp_path: Path) -> None:
    path = tmp_path / "passphrase"
    path.write_text("x" * 9 * MAX_PASSPHRASE_BYTES, encoding="utf-16")
    with pytest.raises(UsageError):
        read_passphrase(str(path))


@given(st.binary())
@example("café".encode("cp1252"))
def test_any_bytes_survive_lossless_decoding(data: bytes) -> None:
    assert encode_losslessly(decode_losslessly(data)) == data


@pytest.mark.integration
def test_piped_output_is_utf8_in_a_windows_code_page(tmp_path: Path) -> None:
    environment = {**os.environ, "PEER_HOME": str(tmp_path / "home"), "PYTHONIOENCODING": "cp1252"}

    def run_peer(arguments: str, stdin: bytes = b"") -> str:
        command = [*PEER, *arguments.split()]
        return subprocess.check_output(command, input=stdin, env=environment, cwd=tmp_path).decode()

    run_peer("init net --as kay --no-passphrase --every never")
    code = json.loads(run_peer("member invite scout --json"))["code"]
    run_peer("join net --every never --code -", f"{code}\r\n".encode("utf-16"))
    run_peer("send scout --as kay --file -", TEXT.encode("utf-16"))
    assert TEXT in [message["text"] for message in json.loads(run_peer("inbox --as scout --json"))]
    assert f"{TEXT}\n" in run_peer("inbox --as scout")


@pytest.mark.integration
def test_closed_pipe_ends_a_command_quietly() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as stdout:
        result = subprocess.run([*PEER, "--help"], stdout=stdout, stderr=subprocess.PIPE)
    assert (result.returncode, result.stderr) == (EXIT_BROKEN_PIPE, b"")


@pytest.mark.integration
def test_every_text_file_and_pipe_names_its_encoding(sources) -> None:
    locations = [
        f"{source.path}:{node.lineno}"
        for source in sources
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call) and _uses_locale_encoding(node)
    ]
    assert locations == []


def _uses_locale_encoding(call: ast.Call) -> bool:
    options = {option.arg: option.value for option in call.keywords}
    if "encoding" in options:
        return False
    match call.func, call.args:
        case ast.Name("open") | ast.Attribute(attr="fdopen"), [_, ast.Constant(str(mode)), *_]:
            return "b" not in mode
        case ast.Name("open") | ast.Attribute(attr="fdopen" | "write_text"), [_]:
            return True
        case ast.Attribute(attr="read_text"), []:
            return True
    return getattr(options.get("text"), "value", None) is True


def test_lines_that_a_shell_appends_in_utf8_leave_both_parts_whole() -> None:
    old, new = "- November: 980,00 € (Müller, Öl)\r\n", "- Gebühr: 12,00 € für Jörg\n"
    decoded = decode_bytes(old.encode("cp1252") + new.encode())
    assert (decoded.text, decoded.is_guess) == (old + new, True)
