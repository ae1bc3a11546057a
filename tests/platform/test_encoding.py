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
    decode_losslessly,
    decode_text,
    encode_losslessly,
    open_text,
)
from soma_protocol.errors import UsageError

TEXT = "café is open 😀"
PEER = (sys.executable, "-m", "peer")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_byte_order_mark_selects_the_encoding(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "text"
    path.write_bytes(f"\ufeff{TEXT}\r\n".encode(encoding))
    assert decode_text(path.read_bytes()) == f"{TEXT}\r\n"
    with open_text(str(path)) as file:
        assert file.read() == f"{TEXT}\n"
    assert read_passphrase(str(path)) == TEXT.encode()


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
