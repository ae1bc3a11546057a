"""Describe the file and shell tools to a model, and call them in the process that runs them.

That process shares a sandbox with the agent's commands, which can kill it or write to its output.
Its responses are therefore untrusted and bounded, and it is started again when it has ended.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from queue import Empty, Queue
from threading import Thread
from typing import IO, Any, Final

from peer.platform import exact_json
from peer.platform.workspace_tools import FILE_TIMEOUT_S, MAX_IMAGE_BYTES, MAX_OUTPUT_CHARS
from soma_protocol.records import record

Json = dict[str, Any]
_DEFAULT_TIMEOUT_S = 300
_MAX_TIMEOUT_S = 3_600
_START_TIMEOUT_S = 120  # For starting the sandbox on a busy machine.
_MAX_RESPONSE_BYTES = MAX_IMAGE_BYTES * 3 // 2
_MAX_TEXT_CHARS = 16 * MAX_OUTPUT_CHARS
_MAX_QUEUED_LINES = 10
# The provider would fetch any other URL, which would be a way out of the sandbox.
_IMAGE_URL = re.compile(r"data:image/[a-z]+;base64,[A-Za-z0-9+/=]+")
_MAX_STRAY_LINES = 100
_ENDED = "Error: the tool was killed or took too long. Check its effects before you repeat it."


@record
class Tool:
    """A tool that the model may call, with the JSON Schema of its arguments."""

    name: str
    description: str
    schema: Json


@record
class ToolResult:
    """The output of a tool call.

    Attributes:
        image: A `data:` URL, or empty.
        change: If the call has changed something outside the working directory, or may do so, a
            sentence with its status. It stays when the output no longer fits into the context.
    """

    text: str
    is_error: bool = False
    image: str = ""
    change: str = ""


class ToolStartError(Exception):
    """A process that runs tools cannot be started."""


def _define_tool(name: str, description: str, required: str, **types: str) -> Tool:
    properties = {argument: {"type": kind} for argument, kind in types.items()}
    schema = {"type": "object", "properties": properties, "required": required.split()}
    return Tool(name, description, schema)


WORKSPACE_TOOLS: Final = (
    _define_tool(
        "shell",
        "Run a shell command in your working directory. Its background processes end with it."
        f" timeout_s: {_DEFAULT_TIMEOUT_S} by default, at most {_MAX_TIMEOUT_S}.",
        "command",
        command="string",
        timeout_s="integer",
    ),
    _define_tool(
        "read_file",
        "Read a text file or an image. offset: the first line. limit: the number of lines.",
        "path",
        path="string",
        offset="integer",
        limit="integer",
    ),
    _define_tool(
        "write_file",
        "Create a file, or replace one that you have read.",
        "path content",
        path="string",
        content="string",
    ),
    _define_tool(
        "edit_file",
        "Replace old_text in a file. It must match exactly, and only once unless replace_all is"
        " set.",
        "path old_text new_text",
        path="string",
        old_text="string",
        new_text="string",
        replace_all="boolean",
    ),
    _define_tool(
        "search_files",
        "List files, or find lines in them. pattern: a regular expression; without it, the files"
        " are listed. path: a file or a directory, by default your working directory. glob filters"
        " the files, as in *.py.",
        "",
        pattern="string",
        path="string",
        glob="string",
    ),
)
_TYPES = {"string": str, "integer": int, "boolean": bool}


def coerce_arguments(tool: Tool, arguments: Json) -> Json:
    """Decode the arguments that a model wrote as text despite their type, and the reverse.

    A null is dropped, except for a connection's tool, to which it may mean "clear this field".
    """
    keeps_null = "__" in tool.name
    coerced = {name: value for name, value in arguments.items() if keeps_null or value is not None}
    for name, value in coerced.items():
        schema = tool.schema.get("properties", {}).get(name, {})
        kinds = [variant.get("type") for variant in schema.get("anyOf", [schema])]
        if isinstance(value, str) and not {"string", None} & set(map(_get_type_name, kinds)):
            with suppress(RecursionError, ValueError):
                coerced[name] = exact_json.loads(value.lower() if "boolean" in kinds else value)
        elif kinds == ["string"] and not isinstance(value, str | None):
            coerced[name] = exact_json.dumps(value)
    return coerced


def _get_type_name(kind: object) -> str | None:
    return kind if isinstance(kind, str) else None


class ToolProcess:
    """The process that runs the file and shell tools. It starts with the first call."""

    def __init__(
        self,
        command: Sequence[str],
        directory: str,
        environment: Mapping[str, str],
        names: Iterable[str],
        known_files: Mapping[str, str] | None = None,
    ) -> None:
        """`known_files` has the `hash_text` of each file that the model has seen, by path."""
        self._known_files = dict(known_files or {})
        self.tools = {tool.name: tool for tool in WORKSPACE_TOOLS if tool.name in names}
        self._command = command
        self._directory = directory
        self._environment = environment
        self._process: subprocess.Popen[bytes] | None = None
        self._lines: Queue[bytes] = Queue()
        self._request_id = 0

    def call_tool(self, name: str, arguments: Json) -> ToolResult:
        """Run one of `tools`, and wait for its result.

        Raises:
            ToolStartError: The sandbox or the process in it does not start.
        """
        schema = self.tools[name].schema
        arguments = {key: value for key, value in arguments.items() if key in schema["properties"]}
        for key, definition in schema["properties"].items():
            is_checked = key in arguments or key in schema["required"]
            if is_checked and not isinstance(arguments.get(key), _TYPES[definition["type"]]):
                return ToolResult(f"Error: {name} needs {key} of type {definition['type']}.", True)
        timeout_s = FILE_TIMEOUT_S
        if name == "shell":
            timeout_s = max(
                1, min(arguments.get("timeout_s") or _DEFAULT_TIMEOUT_S, _MAX_TIMEOUT_S)
            )
            arguments["timeout_s"] = timeout_s
        if self._process is None or self._process.poll() is not None:
            self._start_process()
        return self._send_request(name, arguments, timeout_s + 30) or ToolResult(_ENDED, True)

    def close(self) -> None:
        """End the process, if it is running."""
        process = self._process
        self._process = None
        if process is not None:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(5)
            process.kill()
            process.wait()
            assert process.stdin is not None
            with suppress(OSError):
                process.stdin.close()

    def _start_process(self) -> None:
        self.close()
        try:
            self._process = subprocess.Popen(
                self._command,
                cwd=self._directory,
                env=dict(self._environment),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
            )
        except OSError as error:
            raise ToolStartError(f"cannot start the agent's tools ({error})") from error
        self._lines = Queue(_MAX_QUEUED_LINES)
        Thread(target=_read_lines, args=(self._process.stdout, self._lines), daemon=True).start()
        # Any response shows that the process runs. A failure to start is not the model's to fix.
        output: list[str] = []
        arguments = {"hashes": self._known_files}
        if self._send_request("remember_files", arguments, _START_TIMEOUT_S, output) is None:
            reason = " ".join(" ".join(output).split())[-300:] or "no output"
            raise ToolStartError(f"cannot start the agent's tools ({reason}); run `peer doctor`")

    def _send_request(
        self, name: str, arguments: Json, timeout_s: int, output: list[str] | None = None
    ) -> ToolResult | None:
        """Return the response, or end the process and return None. Other lines go to `output`."""
        assert self._process is not None
        self._request_id += 1
        request = json.dumps({"id": self._request_id, "name": name, "arguments": arguments})
        # A stopped process would block a large write for ever.
        Thread(target=_write_line, args=(self._process.stdin, request), daemon=True).start()
        with suppress(Empty):
            for _ in range(_MAX_STRAY_LINES):
                if not (line := self._lines.get(timeout=timeout_s)):
                    break
                with suppress(LookupError, RecursionError, TypeError, ValueError):
                    response = json.loads(line)
                    if response["id"] == self._request_id:
                        return _parse_result(response)
                if output is not None:
                    output.append(line.decode(errors="replace"))
        self.close()
        return None


def _parse_result(response: Json) -> ToolResult:
    image = _IMAGE_URL.fullmatch(response.get("image", ""))
    text = str(response["text"])[:_MAX_TEXT_CHARS]
    return ToolResult(text, bool(response["is_error"]), image[0] if image else "")


def _write_line(pipe: IO[bytes], text: str) -> None:
    with suppress(OSError, ValueError):
        pipe.write(f"{text}\n".encode())
        pipe.flush()


def _read_lines(pipe: IO[bytes], lines: Queue[bytes]) -> None:
    with suppress(OSError), pipe:
        while line := pipe.readline(_MAX_RESPONSE_BYTES):
            lines.put(line)
    lines.put(b"")
