"""The interactive mode of Claude Code (tested with 2.1.358).

It has the options of a background run. Its steps and tokens come from its session file, and its
cost from the report that it passes to the command of its status line.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from peer.extensions.engines.base.engine import EngineEvent, EngineRequest
from peer.extensions.engines.base.interface import Interface, SessionFile
from peer.extensions.engines.base.transcript import TranscriptEntry
from peer.extensions.engines.json_fields import (
    Json,
    get_number,
    load_object,
    read_number,
    read_object,
)
from peer.extensions.engines.programs.claude.engine import ClaudeEngine
from peer.extensions.engines.programs.claude.waker import locate_claude_home
from peer.extensions.engines.sandbox.launch import Launch
from peer.kernel.platform.shell import quote_posix
from soma_protocol.records import replace

_STATUS_FILE = "claude-status.json"  # In the task's directory.
_TOKEN_FIELDS = ("input_tokens", "output_tokens", "cache_creation_input_tokens")
_VARIABLES = {
    # These skip the first-run and trust dialogs, as `--print` does, and store no answer. The
    # repository's settings are not loaded in either mode.
    "IS_DEMO": "1",
    "CLAUDE_CODE_SANDBOXED": "1",
    # The agent view moves sessions into a daemon, where no worker could stop them.
    "CLAUDE_CODE_DISABLE_AGENT_VIEW": "1",
    "CLAUDE_CODE_DISABLE_FEEDBACK_SURVEY": "1",
    "CLAUDE_CODE_ENABLE_PROMPT_SUGGESTION": "false",
    "DISABLE_AUTOUPDATER": "1",
}


class ClaudeInterface(Interface):
    """The `Interface` of Claude Code."""

    reports_events = True
    safe_dialog = ""

    def __init__(self, task_folder: str) -> None:
        self._engine = ClaudeEngine()
        self._status_path = Path(task_folder, _STATUS_FILE)
        self._session = ""
        self._file: SessionFile | None = None
        self._tokens_by_message: dict[str, int] = {}
        self._costs_by_session: dict[str, int] = {}

    def has_session(self, turn: EngineRequest) -> bool:
        """Return whether the session's file has a message of the user."""
        file = _find_session_file(turn.session)
        records = file.read_records() if file else ()
        return any(record.get("type") == "user" for record in records)

    @contextmanager
    def launch(self, turn: EngineRequest) -> Iterator[Launch]:
        """Yield the command that opens Claude Code without any permission prompt."""
        self._status_path.unlink(missing_ok=True)
        self._session = turn.session
        self._file = None
        for _ in self.read_events():  # Earlier turns count only for the totals.
            pass
        save_status = f"/bin/cat > {quote_posix(str(self._status_path))}"
        settings: Json = {"statusLine": {"type": "command", "command": save_status}}
        if turn.program_environment().get("ANTHROPIC_API_KEY"):
            # Unlike `--print`, the interface ignores this variable until the user approves it.
            settings["apiKeyHelper"] = 'printf %s "$ANTHROPIC_API_KEY"'
        launch = self._engine.build_launch(turn, ["--permission-mode", "dontAsk"], settings)
        command = [*launch.command, "--", turn.prompt] if turn.prompt else launch.command
        yield Launch(command, launch.directory, {**launch.environment, **_VARIABLES})

    def read_events(self) -> Iterator[EngineEvent]:
        """Yield the session's new steps, then its usage if that has changed."""
        usage = self._sum_usage()
        self._read_status()
        self._file = self._file or _find_session_file(self._session)
        for record in self._file.read_records() if self._file else ():
            if (event := self._parse_record(record)) is not None:
                yield replace(event, session=self._session)
        if self._sum_usage() != usage:
            yield self._sum_usage()

    def _sum_usage(self) -> EngineEvent:
        return EngineEvent(
            tokens=sum(self._tokens_by_message.values()),
            micro_usd=sum(self._costs_by_session.values()),
        )

    def _read_status(self) -> None:
        status = load_object(str(self._status_path))  # The file may be half written.
        if (session := str(status.get("session_id") or self._session)) != self._session:
            self._session = session  # The user has run /clear.
            self._file = None
        self._record_cost(get_number(status, "cost", "total_cost_usd"))

    def _record_cost(self, dollars: float) -> None:
        known = self._costs_by_session.get(self._session, 0)
        self._costs_by_session[self._session] = max(known, round(dollars * 1_000_000))

    def _parse_record(self, record: Json) -> EngineEvent | None:
        kind = record.get("type")
        message = read_object(record, "message")
        if kind == "cost-state":
            self._record_cost(read_number(record.get("totalCostUSD")))
        if kind == "system" and record.get("subtype") == "turn_duration":
            return EngineEvent(ended=True)
        if kind not in ("user", "assistant") or record.get("isMeta"):
            return None
        if isinstance(prompt := message.get("content"), str):
            if prompt.startswith(("<command-", "<local-command-")):
                return None
            return EngineEvent(text=f"< {prompt}", transcript=(TranscriptEntry("note", prompt),))
        usage = read_object(message, "usage")
        tokens = sum(read_number(usage.get(name)) for name in _TOKEN_FIELDS)
        # Each block of a message repeats its usage.
        self._tokens_by_message[str(message.get("id"))] = int(tokens)
        event = self._engine.parse_line(json.dumps(record))
        if record.get("isApiErrorMessage"):
            # `--print` would follow the message with this event, from which the cause is derived.
            result = {"type": "result", "is_error": True, "result": event.text}
            result["api_error_status"] = record.get("apiErrorStatus")
            return replace(self._engine.parse_line(json.dumps(result)), text=event.text)
        has_ended = message.get("stop_reason") == "end_turn" and bool(event.text)
        answer = event.text if has_ended else ""
        return replace(event, ended=has_ended, answer=answer, model=str(message.get("model") or ""))


def _find_session_file(session: str) -> SessionFile | None:
    path = next(Path(locate_claude_home()).glob(f"projects/*/{session}.jsonl"), None)
    return None if path is None else SessionFile(path)
