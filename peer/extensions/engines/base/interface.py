"""The contract between a terminal run and the interactive mode of an agent program."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Protocol

from peer.extensions.engines.base.engine import EngineEvent, EngineRequest
from peer.extensions.engines.json_fields import Json, parse_object
from peer.extensions.engines.sandbox.launch import Launch


class Interface(Protocol):
    """The way to start the interface of an agent program, and to follow its session.

    Attributes:
        reports_events: Whether `read_events` reports the steps and the end of each turn.
        safe_dialog: Text of a start-up dialog whose default answer is the safe one, or "".
    """

    reports_events: bool
    safe_dialog: str

    def has_session(self, turn: EngineRequest) -> bool:
        """Return whether the program has stored `turn.session` with its first prompt."""

    def launch(self, turn: EngineRequest) -> AbstractContextManager[Launch]:
        """Provide the command that opens the interface with the limits of a background run.

        The program submits `turn.prompt` unless it is empty.

        Raises:
            UsageError: The interface cannot be used with the user's configuration.
        """

    def read_events(self) -> Iterator[EngineEvent]:
        """Yield the events since the launch or the last call. A prompt is a `note` entry."""


class SessionFile:
    """A JSON Lines file to which an agent program appends its session."""

    def __init__(self, path: Path, offset: int = 0) -> None:
        self.path = path
        self._offset = offset

    def read_records(self) -> Iterator[Json]:
        """Yield the complete objects that have been added since the last call."""
        with suppress(OSError), self.path.open("rb") as file:
            file.seek(self._offset)
            while (line := file.readline()).endswith(b"\n"):
                self._offset += len(line)
                yield parse_object(line.decode(errors="replace"))
