"""The file and shell tools of the built-in agent, as a program that runs inside a sandbox.

It reads one JSON request per line and prints one JSON response per line. The installation is not
visible in a sandbox, so this file is copied there and may import only the standard library and
`encoding`. It enforces no policy: the caller decides which tools exist, and the sandbox decides
their reach. A file that is changed keeps its encoding.
"""

from __future__ import annotations

import faulthandler
import fnmatch
import io
import json
import os
import re
import signal
import stat
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from threading import Thread
from typing import IO, Any, NamedTuple

from peer.platform.encoding import DecodedText, decode_bytes, decode_ending

if sys.platform == "win32":  # Windows has no sandbox, so the installation is always visible.
    from peer.platform.process_trees import signal_process_tree, start_process_tree
    from peer.platform.shell import build_shell_command

MAX_OUTPUT_CHARS = 30_000
MAX_FILE_BYTES = 16 << 20
MAX_IMAGE_BYTES = 3_750_000  # 5 MB in Base64.
FILE_TIMEOUT_S = 60
_MAX_MATCH_CHARS = 300
_KEEP_BYTES = "surrogateescape"  # The error handler with which invalid bytes survive an edit.
_SKIPPED_DIRECTORIES = (".git", ".venv", "__pycache__", "node_modules")
_IMAGE_SIGNATURE = re.compile(
    rb"(?P<jpeg>\xff\xd8\xff)|(?P<png>\x89PNG)|(?P<gif>GIF8[79]a)|(?P<webp>RIFF....WEBP)", re.DOTALL
)


class Image(NamedTuple):
    """An image for the model, as a `data:` URL."""

    url: str


class ToolError(Exception):
    """A tool could not do its work. The message is meant for the model."""


def hash_text(text: str) -> str:
    """Return the version of a file's text. A briefing omits the white space around it."""
    return sha256(text.strip().encode(errors="replace")).hexdigest()


class WorkspaceTools:
    """The tools. Each takes the model's arguments and returns its output.

    `write_file` replaces only the version of a file that the model has seen (CONFINE-8).

    Args:
        shell_program: The path of the shell.
        *writable: The sandbox's writable paths, if there is a sandbox. The file tools explain why
            they cannot write elsewhere.
    """

    def __init__(self, shell_program: str, *writable: str) -> None:
        self._shell_program = shell_program
        self._writable = [os.path.realpath(path) for path in writable]
        self._seen: dict[str, str] = {}  # The `hash_text` of each file, by its resolved path.

    def remember_files(self, hashes: dict[str, str]) -> str:
        """Count the files in the prompt as read, given the `hash_text` of each by its path."""
        self._seen |= {os.path.realpath(path): digest for path, digest in hashes.items()}
        return ""

    def read_file(self, path: str, offset: int = 1, limit: int = 2_000) -> str | Image:
        """Return an image, or at most `limit` lines of a text file, from line `offset` on."""
        content = self._read_content(path)
        if match := _IMAGE_SIGNATURE.match(content):
            if len(content) > MAX_IMAGE_BYTES:
                raise ToolError(f"{path} has over {MAX_IMAGE_BYTES} bytes; read a smaller copy")
            return Image(f"data:image/{match.lastgroup};base64,{b64encode(content).decode()}")
        decoded = decode_bytes(content)
        if not decoded.is_legible or content.startswith(b"%PDF-"):
            hint = "for a PDF file or a spreadsheet, use `read_document` if you have that tool"
            raise ToolError(f"{path} is a binary file of {len(content)} bytes; {hint}")
        lines = _split_lines(decoded.text)
        start = end = max(offset, 1) - 1
        # A later page does not show a change to an earlier one.
        if start == 0 or os.path.realpath(path) not in self._seen:
            self._remember(path, decoded.text)
        text = ""
        for line in lines[start : start + max(limit, 1)]:
            if text and len(text) + len(line) > MAX_OUTPUT_CHARS:
                break
            text += line
            end += 1
        if len(text) > MAX_OUTPUT_CHARS:
            text = f"{text[:MAX_OUTPUT_CHARS]}\n[The rest of this line is omitted.]\n"
        if end < len(lines):
            text += f"[The file has {len(lines)} lines. Continue with offset {end + 1}.]"
        return decoded._replace(text=text or f"[The file has {len(lines)} lines.]").annotate()

    def write_file(self, path: str, content: str) -> str:
        """Create or replace a file, with its parent directories."""
        content = content.encode(errors="replace").decode()
        previous = decode_bytes(self._read_content(path) if os.path.isfile(path) else b"")
        if not previous.is_legible:
            raise ToolError(f"{path} is a binary file; write to another path")
        seen = self._seen.get(os.path.realpath(path))
        # A repeated call finds its own content.
        if hash_text(previous.text) not in (seen, hash_text(""), hash_text(content)):
            problem = (
                "has changed since you read it" if seen else "exists, and you have not read it"
            )
            raise ToolError(f"{path} {problem}; use read_file first, or else edit_file")
        remark = ""
        try:
            data = _encode_like(previous, content)
        except UnicodeEncodeError:
            data = content.encode()
            remark = f" in UTF-8, because its {previous.encoding} lacks some characters"
        self._write_content(path, data)
        self._remember(path, decode_bytes(data).text)
        return f"Wrote {path}{remark}."

    def edit_file(self, path: str, old_text: str, new_text: str, replace_all: bool = False) -> str:
        """Replace a text in a file, leaving all other bytes unchanged."""
        content = self._read_content(path)
        decoded = decode_bytes(content)
        text = content.removeprefix(decoded.byte_order_mark).decode(decoded.encoding, _KEEP_BYTES)
        if _encode_like(decoded, text) != content:
            raise ToolError(f"an edit would change other bytes of {path}; use write_file")
        old, new = (part.encode(errors="replace").decode() for part in (old_text, new_text))
        if old not in text and "\r" not in old + new:  # Models do not write CRLF.
            old, new = (part.replace("\n", "\r\n") for part in (old, new))
        count = text.count(old) if old else 0
        if count == 0:
            raise ToolError(f"old_text does not occur in {path}; copy it exactly from the file")
        if count > 1 and not replace_all:
            raise ToolError(f"old_text occurs {count} times; include more lines or set replace_all")
        try:
            data = _encode_like(decoded, text.replace(old, new))
        except UnicodeEncodeError as error:
            raise ToolError(
                f"{path} is in {decoded.encoding}, which lacks {error.object[error.start]!r};"
                " use other characters, or convert the whole file with write_file"
            ) from error
        self._write_content(path, data)
        if self._seen.get(os.path.realpath(path)) == hash_text(decoded.text):
            self._remember(path, decode_bytes(data).text)
        return f"Edited {path}."

    def search_files(self, pattern: str = "", path: str = ".", glob: str = "*") -> str:
        """List the lines that match a regular expression as `PATH:NUMBER:TEXT`, or else files."""
        if not pattern:
            return _join_bounded(self._find_files(path, glob))
        return _join_bounded(self._find_lines(re.compile(pattern), path, glob))

    def shell(self, command: str, timeout_s: int) -> str:
        """Run a command, end the processes that it leaves, and return its output and status."""
        pipes: dict[str, Any] = {
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.STDOUT,
        }
        if sys.platform == "win32":
            process = start_process_tree(build_shell_command(command), **pipes)
        else:
            arguments = [self._shell_program, "-c", command]
            process = subprocess.Popen(arguments, start_new_session=True, **pipes)
        output = _BoundedOutput()
        reader = Thread(target=output.collect, args=(process.stdout,), daemon=True)
        reader.start()
        try:
            status = f"[Exit status {process.wait(timeout_s)}]"
        except subprocess.TimeoutExpired:
            status = f"[Stopped after {timeout_s} seconds. Set timeout_s to allow more.]"
        finally:
            with suppress(OSError):
                if sys.platform == "win32":
                    signal_process_tree(process, signal.SIGTERM)
                else:
                    os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        reader.join(5)  # A process in another session may keep the pipe open.
        return f"{output.format_text().rstrip()}\n{status}".lstrip("\n")

    def _remember(self, path: str, text: str) -> None:
        self._seen[os.path.realpath(path)] = hash_text(text)

    def _find_lines(self, pattern: re.Pattern[str], path: str, glob: str) -> Iterator[str]:
        for name in self._find_files(path, glob):
            try:
                decoded = decode_bytes(self._read_content(name))
            except OSError, ToolError:
                continue
            remark = decoded.remark
            for number, line in enumerate(
                () if decoded.is_binary else _split_lines(decoded.text), 1
            ):
                if pattern.search(text := line.rstrip("\r\n")):
                    yield f"{name}:{number}:{text[:_MAX_MATCH_CHARS]}"
                    if remark:
                        yield f"[In {name}, {remark}.]"
                        remark = ""

    def _find_files(self, path: str, glob: str) -> Iterator[str]:
        path = path or "."
        if not stat.S_ISDIR(os.stat(path).st_mode):
            yield path
        patterns = (glob or "*", glob.replace("**/", ""))
        for directory, subdirectories, names in os.walk(path):
            subdirectories[:] = sorted(set(subdirectories).difference(_SKIPPED_DIRECTORIES))
            for name in sorted(names):
                file = os.path.normpath(os.path.join(directory, name))
                spellings = (name, file, os.path.relpath(file, path))
                if any(fnmatch.filter(spellings, pattern) for pattern in patterns):
                    yield file

    def _read_content(self, path: str) -> bytes:
        with self._open_file(path) as file:
            content = file.read(MAX_FILE_BYTES + 1)
        if len(content) > MAX_FILE_BYTES:
            raise ToolError(f"{path} is larger than {MAX_FILE_BYTES >> 20} MiB")
        return content

    def _open_file(self, path: str) -> IO[bytes]:
        if not stat.S_ISREG(os.stat(path).st_mode):
            raise ToolError(f"{path} is not a regular file")
        return open(path, "rb")

    def _write_content(self, path: str, content: bytes) -> None:
        target = os.path.realpath(path)
        if self._writable and not any(
            os.path.commonpath([root, target]) == root for root in self._writable
        ):
            raise ToolError(
                f"cannot write {target}; use your working directory or a folder that you may write"
            )
        if os.path.exists(path) and not os.path.isfile(path):
            raise ToolError(f"{path} is not a regular file")
        os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
        with open(path, "wb") as file:
            file.write(content)


class _BoundedOutput:
    """The beginning and the end of a command's output."""

    def __init__(self) -> None:
        self._content = bytearray()
        self._omitted_bytes = 0

    def collect(self, pipe: IO[bytes]) -> None:
        with pipe:
            while chunk := os.read(pipe.fileno(), 1 << 16):
                self._content += chunk
                if (excess := len(self._content) - MAX_OUTPUT_CHARS) > 0:
                    excess += -excess % 4  # The end keeps the alignment of UTF-16 and UTF-32.
                    del self._content[MAX_OUTPUT_CHARS // 2 : MAX_OUTPUT_CHARS // 2 + excess]
                    self._omitted_bytes += excess

    def format_text(self) -> str:
        content = bytes(self._content)
        if not self._omitted_bytes:
            return decode_bytes(content).annotate()
        middle = MAX_OUTPUT_CHARS // 2
        start = decode_bytes(content[:middle], is_cut=True).annotate()
        end = decode_ending(content[middle:], content).annotate()
        return f"{start}\n[{self._omitted_bytes} bytes omitted]\n{end}"


def _split_lines(text: str) -> list[str]:
    """Return the lines with their endings. Unlike `splitlines`, a form feed ends none."""
    return io.StringIO(text, newline="").readlines()


def _encode_like(original: DecodedText, text: str) -> bytes:
    """Return a text in the encoding of another, or raise `UnicodeEncodeError`."""
    return original.byte_order_mark + text.encode(original.encoding, _KEEP_BYTES)


def _join_bounded(lines: Iterable[str]) -> str:
    text = ""
    for line in lines:
        if len(text) + len(line) > MAX_OUTPUT_CHARS:
            return f"{text}[There are more matches. Narrow the search.]"
        text += f"{line}\n"
    return text or "[No matches.]"


def serve_requests(tools: WorkspaceTools) -> None:
    """Answer requests of the form `{"id", "name", "arguments"}` until stdin is closed."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # This also ends a running command.
    for line in sys.stdin.buffer:
        request = json.loads(line)
        tool: Callable[..., str | Image] = getattr(tools, request["name"])
        if request["name"] != "shell":
            # Unlike a timer thread, this also ends a regular expression that backtracks forever.
            faulthandler.dump_traceback_later(FILE_TIMEOUT_S, exit=True)
        response: dict[str, Any] = {"id": request["id"], "is_error": False}
        try:
            output = response["text"] = tool(**request["arguments"])
            if isinstance(output, Image):
                response |= {"text": "The file is an image.", "image": output.url}
        except (OSError, OverflowError, ToolError, ValueError, re.error) as error:
            response |= {"text": f"Error: {error}", "is_error": True}
        faulthandler.cancel_dump_traceback_later()
        sys.stdout.write(f"\n{json.dumps(response)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    serve_requests(WorkspaceTools(*sys.argv[1:]))
