"""The interactive mode of Codex (tested with 0.177.3).

It has no option to ignore the user's configuration and rules. A confined run therefore gets a home
of its own, which shares only the login and the sessions with the user's. The working directory is
marked as untrusted there, so that Codex loads none of its configuration. Steps and tokens come from
the session's rollout file.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from peer.extensions.engines.base.engine import EngineEvent, EngineRequest
from peer.extensions.engines.base.interface import Interface, SessionFile
from peer.extensions.engines.base.transcript import (
    TranscriptEntry,
    format_tool_input,
    format_tool_output,
    summarize_call,
)
from peer.extensions.engines.json_fields import Json, read_object
from peer.extensions.engines.programs.codex.engine import (
    PRIVATE_HOME,
    CodexEngine,
    locate_codex_home,
    prepare_private_home,
)
from peer.extensions.engines.programs.codex.rollout import Rollout, count_tokens
from peer.extensions.engines.programs.codex.transcript import find_transcript
from peer.extensions.engines.sandbox.launch import Launch
from soma_protocol.records import replace

_DAY_DIRECTORIES = "sessions/*/*/*"


class CodexInterface(Interface):
    """The `Interface` of Codex."""

    reports_events = True
    safe_dialog = "Open restricted"

    def __init__(self, task_folder: str) -> None:
        self._home = Path(task_folder, PRIVATE_HOME)
        self._user_home = Path(locate_codex_home())
        self._directory = ""
        self._file: SessionFile | None = None
        self._rollout: Rollout | None = None  # For the class of an error and the usage windows.
        self._known_paths = set[Path]()
        self._tokens_by_path: dict[Path, int] = {}

    def has_session(self, turn: EngineRequest) -> bool:
        """Return whether the session's rollout file has a message of the user."""
        file = self._find_session_file(turn.session)
        records = file.read_records() if file else ()
        items = (read_object(record, "payload", "item") for record in records)
        return any(item.get("type") == "UserMessage" for item in items)

    @contextmanager
    def launch(self, turn: EngineRequest) -> Iterator[Launch]:
        """Yield the command that opens Codex without its daemon, which has the user's settings."""
        self._directory = os.path.realpath(turn.folder)
        self._known_paths = self._list_recent_paths()
        self._file = self._find_session_file(turn.session) if turn.resumed else None
        for _ in self.read_events():  # Earlier turns count only for the totals.
            pass
        engine = CodexEngine()
        options, environment = engine.build_options(turn)
        options += ["--no-daemon", "--cd", turn.folder, "-c", "check_for_update_on_startup=false"]
        # The prompt, with all rules, arrives as the result of a tool.
        options += ["-c", "tool_output_token_limit=50000"]
        if turn.uses_owner_settings:
            trust = f'{{{json.dumps(self._directory)}={{trust_level="untrusted"}}}}'
            options += ["-c", f"projects={trust}"]
        else:
            environment |= prepare_private_home(self._home, self._directory)
        arguments = ["resume", *options, "--", turn.session] if turn.resumed else [*options, "--"]
        command = [engine.program, *arguments, *filter(None, [turn.prompt])]
        directory = turn.folder if turn.sandbox is None else turn.sandbox.control
        try:
            yield Launch(command, directory, environment)
        finally:
            # The link to the sessions stays, because Codex has recorded paths that lead through it.
            (self._home / "auth.json").unlink(missing_ok=True)

    def read_events(self) -> Iterator[EngineEvent]:
        """Yield the new steps and token counts of the newest session in the working directory."""
        for path in sorted(self._list_recent_paths() - self._known_paths):
            if (header := next(SessionFile(path).read_records(), None)) is not None:
                self._known_paths.add(path)
                directory = str(read_object(header, "payload").get("cwd"))
                if os.path.realpath(directory) == self._directory:
                    self._file = SessionFile(path)
        if (file := self._file) is None:
            return
        for record in file.read_records():
            payload = read_object(record, "payload")
            if record.get("type") == "session_meta":
                session = str(payload.get("id") or "")
                self._rollout = Rollout(str(self._user_home), session, resumed=False)
                yield EngineEvent(session=session)
            elif usage := read_object(payload, "info", "total_token_usage"):
                self._tokens_by_path[file.path] = count_tokens(usage)
                yield EngineEvent(tokens=sum(self._tokens_by_path.values()))
            elif (event := _parse_payload(payload)) is not None:
                if event.ended and self._rollout is not None:
                    event = replace(self._rollout.complete_event(event), tokens=0)
                yield event

    def _find_session_file(self, session: str) -> SessionFile | None:
        path = find_transcript(str(self._user_home), session)
        return SessionFile(Path(path)) if path else None

    def _list_recent_paths(self) -> set[Path]:
        """Return the rollout files of the last day on which a session began."""
        days = sorted(self._user_home.glob(_DAY_DIRECTORIES))[-1:]
        return {path for day in days for path in day.glob("rollout-*.jsonl")}


def _parse_payload(payload: Json) -> EngineEvent | None:
    call_id = str(payload.get("call_id"))
    match payload.get("type"):
        case "item_completed":
            return _parse_message(read_object(payload, "item"))
        case "function_call" | "custom_tool_call":
            arguments = payload.get("arguments") or payload.get("input") or ""
            with suppress(TypeError, ValueError):
                arguments = json.loads(arguments)
            tool = str(payload.get("name"))
            call = TranscriptEntry("call", format_tool_input(arguments), call_id, tool)
            return EngineEvent(text=summarize_call(call), transcript=(call,), calls=1)
        case "function_call_output" | "custom_tool_call_output":
            result = TranscriptEntry("result", format_tool_output(payload.get("output")), call_id)
            return EngineEvent(transcript=(result,), calls=-1)
        case "task_complete" | "turn_aborted":
            error = str(read_object(payload, "error").get("message") or "")
            answer = str(payload.get("last_agent_message") or "")
            return EngineEvent(ended=True, text=error, error=error, answer=answer)
    return None


def _parse_message(item: Json) -> EngineEvent | None:
    text = format_tool_output(item.get("content"))
    if item.get("type") == "UserMessage":
        return EngineEvent(text=f"< {text}", transcript=(TranscriptEntry("note", text),))
    return EngineEvent(text=text) if item.get("type") == "AgentMessage" else None
