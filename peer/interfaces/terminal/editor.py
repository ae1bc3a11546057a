"""The input line of a conversation, with a status above it and a hint below it.

The editor has its own thread, so that typing never waits for the database or the shared folder. It
only queues the user's input. The transcript is printed above it, into the terminal's scrollback.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from itertools import cycle
from queue import SimpleQueue
from typing import Any, Literal, NamedTuple

import click
from prompt_toolkit.application import Application
from prompt_toolkit.buffer import Buffer
from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter
from prompt_toolkit.document import Document
from prompt_toolkit.filters import Condition
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.layout import (
    BufferControl,
    CompletionsMenu,
    FormattedTextControl,
    HSplit,
    Layout,
    VerticalAlign,
    Window,
)

from peer.interfaces.formatting.output import sanitize_line
from peer.interfaces.formatting.terminal import wrap_line

_SPINNER = "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"
_FAINT = "ansibrightblack"


class Status(NamedTuple):
    """The state of a conversation, as it is shown around the input line.

    Attributes:
        text: What the other side is doing, or why it cannot work, or "".
        hint: What a message would do now.
        is_busy: Whether work is running.
        work: Names the work that can be cancelled, such as `turn 3 of books`, or "".
        question: Identifies the question that a message would answer, or "".
        output: The latest lines of a running command. They are untrusted.
    """

    text: str = ""
    hint: str = ""
    is_busy: bool = False
    work: str = ""
    question: str = ""
    output: Sequence[str] = ()


class UserInput(NamedTuple):
    """An action of the user, with the status that was on the screen then, or a wakeup."""

    action: Literal["submit", "cancel", "leave", "wakeup"]
    status: Status
    text: str = ""


class _CommandCompleter(Completer):
    """Completes commands and paths, but never the code of an approval."""

    def __init__(self, commands: Mapping[str, str]) -> None:
        self._commands = commands

    def get_completions(
        self, document: Document, complete_event: CompleteEvent
    ) -> Iterator[Completion]:
        word, space, rest = document.text_before_cursor.partition(" ")
        if word == "/attach" and space and complete_event.completion_requested:
            paths = PathCompleter(expanduser=True).get_completions(Document(rest), complete_event)
            yield from (path for path in paths if path.display_text.isprintable())
        elif word and not space:
            for usage, summary in self._commands.items():
                if (name := usage.split()[0]).startswith(word):
                    yield Completion(name, -len(word), usage, summary)


class Editor:
    """A line editor that runs during `open`.

    Attributes:
        inputs: The user's actions, in order. The last one is `leave`.
        key_count: The number of keys that the user has pressed.
    """

    def __init__(self, commands: Mapping[str, str]) -> None:
        """Create an editor that completes `commands`, which maps each usage to its summary."""
        self.inputs: SimpleQueue[UserInput] = SimpleQueue()
        self.key_count = 0
        self._status = Status()
        self._offered_work = ""  # The work that `y` would cancel.
        self._remark = ""  # It replaces the hint until the text or the status changes.
        self._question: str | None = None  # The open one when the user began to type.
        self._frames = cycle(_SPINNER)
        self._heading = ""
        self._started: Future[asyncio.AbstractEventLoop] = Future()
        self._ended: Future[Any] = Future()
        self._buffer = Buffer(
            completer=_CommandCompleter(commands),
            complete_while_typing=True,
            accept_handler=self._submit,
            on_text_changed=self._notice_edit,
        )
        self._app: Application[None] = Application(
            self._build_layout(), key_bindings=self._bind_keys(), erase_when_done=True
        )
        self._app.key_processor.before_key_press += self._count_key

    @property
    def columns(self) -> int:
        """The terminal's real width. With a stale COLUMNS, text could wrap past its margin."""
        return self._app.output.get_size().columns

    @contextmanager
    def open(self) -> Iterator[None]:
        """Take over the terminal during the block, and restore it afterwards."""
        with ThreadPoolExecutor(1) as pool:
            self._ended = pool.submit(self._run)
            try:
                self._wait_for(self._started)
                yield
            finally:
                self.close()
            self._ended.result()

    def close(self) -> None:
        """Restore the terminal. Any thread but the editor's may call this, and repeatedly."""
        if self._wait_for(self._started):
            with suppress(RuntimeError):  # The user has already left.
                self._started.result().call_soon_threadsafe(self._leave)
        wait([self._ended])

    def print_lines(self, lines: Sequence[str]) -> None:
        """Print safe lines above the editor, and return once they are written."""
        context = click.get_current_context()
        written: Future[None] = Future()

        def write() -> None:
            # `run_in_terminal` would leave raw mode, and garble what is typed meanwhile.
            if self._app.is_running:
                self._app.renderer.erase()
                self._app.output.enable_bracketed_paste()
                self._app.output.flush()
                click.echo("\n".join(lines), color=context.color)
                self._app.invalidate()
                written.set_result(None)

        if self._started.done():
            with suppress(RuntimeError):  # The user has already left.
                self._started.result().call_soon_threadsafe(write)
        if not self._wait_for(written):
            click.echo("\n".join(lines))

    def show_status(self, status: Status) -> None:
        """Replace the status. Each call advances the spinner of a busy one."""
        if status.work != self._status.work:
            self._dismiss()
        if status.is_busy or status != self._status:
            self._status = status
            text = f"{next(self._frames)} {status.text}" if status.is_busy else status.text
            lines = [*(f"· {line}" for line in status.output), text]
            self._heading = "\n".join(map(sanitize_line, lines))
            self._app.invalidate()

    def _wait_for(self, future: Future[Any]) -> bool:
        """Wait for a result of the editor's thread, and return False if that has ended first."""
        wait([future, self._ended], return_when=FIRST_COMPLETED)
        return future.done()

    def _run(self) -> None:
        try:
            with suppress(EOFError):  # The terminal was closed.
                self._app.run(lambda: self._started.set_result(asyncio.get_running_loop()))
        finally:
            self._app.output.disable_bracketed_paste()
            self._app.output.flush()
            self.inputs.put(UserInput("leave", self._status))

    def _build_layout(self) -> Layout:
        heading = FormattedTextControl(lambda: self._heading and f"\n{self._wrap(self._heading)}")
        footer = FormattedTextControl(self._format_footer)
        entry = Window(
            BufferControl(self._buffer),
            get_line_prefix=lambda line, wraps: [("bold", "  " if line or wraps else "> ")],
            wrap_lines=True,
            dont_extend_height=True,
        )
        rows = [
            Window(heading, dont_extend_height=True),
            Window(char="─", height=1, style=_FAINT),
            entry,
            Window(char="─", height=1, style=_FAINT),
            Window(footer, dont_extend_height=True, style=lambda: "bold" if self._remark else ""),
            CompletionsMenu(max_height=8),
        ]
        return Layout(HSplit(rows, align=VerticalAlign.TOP), entry)

    def _wrap(self, text: str) -> str:
        width = self.columns - 2
        lines = map(sanitize_line, text.split("\n"))
        return "\n".join(f"  {row}" for line in lines for row in wrap_line(line, width))

    def _bind_keys(self) -> KeyBindings:
        keys = KeyBindings()
        is_offering = Condition(lambda: bool(self._offered_work))
        keys.add("enter")(self._press_enter)
        keys.add("escape", "enter")(lambda _: self._buffer.insert_text("\n"))
        keys.add("c-c")(self._interrupt)
        keys.add("c-d", filter=Condition(lambda: not self._buffer.text))(self._leave)
        for key in ("y", "Y"):
            keys.add(key, filter=is_offering)(self._cancel)
        for key in ("n", "N", "escape", "enter"):
            keys.add(key, filter=is_offering)(self._dismiss)
        return keys

    def _count_key(self, _: object) -> None:
        self.key_count += 1

    def _press_enter(self, _: KeyPressEvent) -> None:
        if self._buffer.document.char_before_cursor == "\\" and self._buffer.cursor_position:
            self._buffer.delete_before_cursor()
            self._buffer.insert_text("\n")
        else:
            self._buffer.validate_and_handle()

    def _submit(self, buffer: Buffer) -> bool:
        if buffer.text.strip():
            status = self._status._replace(question=self._question or "")
            self.inputs.put(UserInput("submit", status, buffer.text.rstrip()))
        self._question = None
        return False  # This clears the line.

    def _interrupt(self, _: KeyPressEvent) -> None:
        if work := self._status.work:
            self._offered_work = work
            self._remark = f"Cancel {work}? [y/N]"
        elif self._buffer.text:
            self._buffer.reset(append_to_history=True)
            self._question = None
        else:
            self._remark = "There is nothing to cancel. Ctrl-D leaves."

    def _cancel(self, _: KeyPressEvent) -> None:
        self.inputs.put(UserInput("cancel", self._status._replace(work=self._offered_work)))
        self._dismiss()

    def _notice_edit(self, buffer: Buffer) -> None:
        self._dismiss()
        if not buffer.text:
            self._question = None
        elif self._question is None:
            self._question = self._status.question

    def _format_footer(self) -> str:
        if self._status.question and self._question not in (None, self._status.question):
            return self._wrap(
                self._remark or "This text predates the question. Clear it to answer."
            )
        return self._wrap(self._remark or self._status.hint)

    def _dismiss(self, _: object = None) -> None:
        self._offered_work = self._remark = ""

    def _leave(self, _: object = None) -> None:
        if self._app.is_running and not self._app.is_done:
            self._app.exit()
