"""Read PDF files, spreadsheets and texts, which strangers may have written (FILES-4, FILES-5).

The parser runs within limits, in a sandbox that has no network and shows only Python, its libraries
and the system's programs. The file arrives on standard input. No error quotes the file, because
errors are not shown as untrusted text.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from importlib.util import find_spec
from typing import NamedTuple

from peer.engines.sandbox.launch import Launch, launch_isolated
from peer.engines.sandbox.probe import SANDBOX_REMEDY
from peer.home.processes.subprocesses import run_bounded
from peer.home.storage.paths import SANDBOX_FOLDER_PREFIX
from peer.platform import document_parser as parser
from peer.platform.encoding import decode_bytes
from peer.platform.process_trees import start_process_tree
from peer.platform.processes import list_descendants, measure_memory
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import SomaError, UsageError

MAX_FILE_BYTES = 100 << 20
MAX_TEXT_BYTES = 2 << 20
TIMEOUT_S = 20
_LIBRARIES = ("pypdf", "python_calamine", "openpyxl", "xlrd", "xlfmt", "cryptography")
_OTHER_COPY = "ask its sender for another copy, or tell your owner"
_FAILURES = {
    parser.ENCRYPTED: ("is protected by a password", "ask its sender for a copy without one"),
    parser.BROKEN: ("is damaged or too large", _OTHER_COPY),
    parser.CLOSED_WORKBOOK: ("is damaged, has a password, or is no spreadsheet", _OTHER_COPY),
    parser.NO_TEXT: (
        "has no text, so it is probably a scan",
        "ask its sender for a copy with text, or tell your owner; do not guess its content",
    ),
    parser.NO_MEMORY: ("needs too much memory", _OTHER_COPY),
    parser.NO_LIBRARY: ("needs a library that is missing", "install this program again"),
}
_TOO_LONG = (f"has over {MAX_TEXT_BYTES >> 20} MiB of text", _OTHER_COPY)
_UNCONFINED = "[This machine has no working sandbox, so the file was read without one.]"


class _Output(NamedTuple):
    """The parser's text, and the `failure` that has ended it early, as a problem and its fix."""

    text: bytes
    failure: tuple[str, str] | None


def extract_text(chunks: Iterable[bytes], *, needs_sandbox: bool) -> str:
    """Return the text of a PDF file, a spreadsheet or a text file, with remarks in brackets.

    Args:
        chunks: The file's content.
        needs_sandbox: Whether to refuse if the sandbox does not work. Otherwise, the parser then
            runs with its limits alone, and the last line says so.

    Raises:
        UsageError: The file is larger than `MAX_FILE_BYTES`.
        SomaError: It has another format, is encrypted or damaged, has no text, exceeds a limit
            before any text is read, or the parser cannot be started.
    """
    content = bytearray()
    for chunk in chunks:
        content += chunk
        if len(content) > MAX_FILE_BYTES:
            raise UsageError(f"the file is larger than {MAX_FILE_BYTES >> 20} MiB", _OTHER_COPY)
    if parser.is_pdf(content) or content.startswith(parser.WORKBOOK_SIGNATURES):
        return _convert(content, needs_sandbox=needs_sandbox)
    is_cut = len(content) > MAX_TEXT_BYTES
    decoded = decode_bytes(bytes(content[:MAX_TEXT_BYTES]), is_cut=is_cut)
    if not decoded.text.strip():
        raise SomaError("the file is empty", _OTHER_COPY)
    if not decoded.is_legible:
        raise SomaError(
            "the file is neither text, a PDF file nor a spreadsheet (xlsx, xls or ods)",
            "read an image directly, or ask its sender for another format",
        )
    text = re.sub(r"\r\n?", "\n", decoded.text).replace("\0", "")
    text = decoded._replace(
        text=text[: text.rfind("\n") + 1 or None] if is_cut else text
    ).annotate()
    return _format_output(_Output(text.encode(), _TOO_LONG if is_cut else None))


def _convert(content: bytearray, *, needs_sandbox: bool) -> str:
    specs = filter(None, map(find_spec, _LIBRARIES))
    libraries = sorted({os.path.dirname(os.path.dirname(spec.origin or "")) for spec in specs})
    python = os.path.realpath(sys.executable)
    paths = list(map(os.path.realpath, (parser.__file__, *libraries)))
    command = [python, "-I", "-S", "-B", *paths]
    # pyenv and uv may reach the installation through a link, which the real interpreter ignores.
    installed = (sysconfig.get_path("stdlib"), os.path.join(sys.base_prefix, "lib"))
    readable = [python, *map(os.path.realpath, installed), *paths]
    output = None
    with suppress(OSError), open_temporary_directory(f"{SANDBOX_FOLDER_PREFIX}document-") as folder:
        output = _run_parser(launch_isolated(command, readable, folder), content)
    if output is not None:
        return _format_output(output)
    if not needs_sandbox:
        variables = {name: os.environ[name] for name in ("SYSTEMROOT",) if name in os.environ}
        with suppress(OSError):
            output = _run_parser(Launch(command, os.path.dirname(python), variables), content)
    if output is None:
        raise SomaError("the sandbox for reading documents does not start", SANDBOX_REMEDY)
    return f"{_format_output(output)}\n{_UNCONFINED}"


def _run_parser(launch: Launch, content: bytearray) -> _Output | None:
    """Return the parser's output, or None if it has not started. May raise `OSError`."""
    with tempfile.TemporaryFile() as file:
        file.write(content)
        file.seek(0)
        process = start_process_tree(
            list(launch.command),
            cwd=launch.directory,
            env=dict(launch.environment),
            stdin=file,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
    try:
        output = run_bounded(
            process, TIMEOUT_S, MAX_TEXT_BYTES, watch=lambda *_: _check_memory(process.pid)
        )
    except MemoryError:
        return _Output(b"", _FAILURES[parser.NO_MEMORY])
    if not output.stdout.startswith(parser.READY):
        return None
    text = output.stdout[len(parser.READY) : MAX_TEXT_BYTES]
    if output.exceeded == "time":
        return _Output(text, (f"takes longer than {TIMEOUT_S} seconds to read", _OTHER_COPY))
    if output.exceeded:
        whole_lines = text[: text.rfind(b"\n") + 1]  # Half a row could show half an amount.
        return _Output(whole_lines, _TOO_LONG)
    code = process.returncode
    if code in (-signal.SIGABRT, 128 + signal.SIGABRT):  # Rust aborts if an allocation fails.
        code = parser.NO_MEMORY
    text = b"" if code in (parser.NO_TEXT, parser.BROKEN) else text
    return _Output(text, _FAILURES.get(code, _FAILURES[parser.BROKEN]) if code else None)


def _check_memory(pid: int) -> None:
    """Raise `MemoryError` if a process tree is too large. Only Linux enforces `RLIMIT_AS`."""
    if measure_memory([pid, *list_descendants(pid)], is_exact=False) > parser.MAX_MEMORY_BYTES:
        raise MemoryError


def _format_output(output: _Output) -> str:
    text = output.text.decode(errors="replace").rstrip("\n")
    if output.failure is None:
        return text
    problem, remedy = output.failure
    if not text:
        raise SomaError(f"the file {problem}", remedy)
    return f"{text}\n[The rest is omitted, because the file {problem}.]"
