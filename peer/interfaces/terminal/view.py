"""Show a conversation in a terminal, or lead it line by line through a pipe.

A `Conversation` is the source, such as an agent or a task. The view polls it for new entries, and
confirms each only after it was written out.

An approval is decided with a random code, which is drawn when it is printed and stands for
that content. Text that was typed ahead, or that an agent has suggested, cannot know it (TERM-2).
"""

from __future__ import annotations

import os
import re
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from queue import Empty
from threading import Event
from typing import Literal, NamedTuple

import click

from peer.agents.requests.board import RequestSummary
from peer.bus.mail.message import MessageAction, describe_actions
from peer.home.local_peer import LocalPeer
from peer.home.processes.wakeups import listen_for_wakeups
from peer.home.shared_folder import WatchdogShare
from peer.home.storage.paths import expand_user_path
from peer.home.text import JsonModel, Row, format_count
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import complete_hints
from peer.interfaces.formatting.messages import format_actions
from peer.interfaces.request_commands import (
    find_joinable_request,
    reply_if_task,
    run_requests_command,
)
from peer.interfaces.rule_terms import (
    RuleDraft,
    list_typed_choices,
    read_typed_answer,
)
from peer.interfaces.terminal import rendering
from peer.interfaces.terminal.editor import Editor, Status, UserInput
from peer.platform.terminal import is_terminal
from peer.service.tick.request import request_tick
from peer.trust.approvals.decisions import check_decision, decide, find_approval
from peer.trust.approvals.presentation import escape_name, parse_assignments
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.policy import show
from soma_protocol.errors import NotFoundError, SomaError, TimedOutError, UsageError
from soma_protocol.records import record

__all__ = ["Conversation", "Entry", "Status", "Update", "run_view"]

POLL_INTERVAL_MS = 200  # While work is running, and briefly after an input or a wakeup.
IDLE_POLL_INTERVAL_MS = 1_000
SYNC_INTERVAL_MS = 1_000
PIPE_POLL_INTERVAL_S = 0.5
REPLY_TIMEOUT_MS = 600_000  # Without a terminal, the longest wait for any new entry.
ABSENCE_MS = 300_000  # After so long without a key, a printed message may not have been read.
CODE_DIGITS = 4
_COMMAND = re.compile(r"(/[a-z]+)(?: +(.*))?|(/reply) +((?s:.*))")
_CORRECTION = re.compile(r'([^\s=]+)=(?:"([^"]*)"|([^\s"]+))(?= |$)')
_COMMANDS = {
    "/attach FILE": "Send a file with your next message",
    "/detach": "Drop the files that you have attached",
    "/save NUMBER [DIR]": "Save a message's files, by default in this directory",
    "/approve [CODE]": "Approve one, or show the open approvals in full",
    "/always CODE": "Approve for good, if that is offered",
    "/deny CODE [REASON]": "Deny an approval",
    "/requests [goals]": "Show the open requests of all agents",
    "/requests cancel ID": "Cancel one of them",
    "/requests retry ID": "Retry one that has failed",
    "/reply ID TEXT": "Add to a request, instead of starting one",
    "/help": "List the commands and keys",
    "/exit": "Leave; the work continues",
}
_KEYS = {
    "Alt-Enter, \\ Enter": "Begin a new line",
    "Up, Down": "Recall what you have typed",
    "Ctrl-C": "Offer to cancel the work, or else clear the line",
    "Ctrl-D": "Leave; the work continues",
}


@record
class Entry(JsonModel):
    """A part of the transcript.

    Attributes:
        kind: `sent` is the user's text, `received` and `question` are Markdown, `step` is a line of
            the running work, and `notice` is a statement of this program.
        text: Its text, which the view sanitizes.
        sender: The author of a message.
        id: The ID of a message, or "".
        at: Its time in ISO 8601, or "".
        attachments: Its files, each with `name` and `size` in bytes.
        actions: The changing calls that an agent's host reports with it.
        omitted_actions: The number of further ones.
    """

    kind: Literal["sent", "received", "question", "step", "notice"]
    text: str
    sender: str = ""
    id: str = ""
    at: str = ""
    attachments: Sequence[Row] = ()
    actions: Sequence[MessageAction] = ()
    omitted_actions: int = 0


class Update(NamedTuple):
    """The entries since the previous poll, the present status, and all open approvals."""

    entries: Sequence[Entry]
    status: Status
    approvals: Sequence[Approval] = ()


class Conversation(ABC):
    """The other side of the view. Each method may raise `SomaError`.

    Attributes:
        host: The peer of the user's machine.
        title: The line with which the view begins.
        commands: The slash commands that apply, or None for all.
    """

    commands: Sequence[str] | None = None

    def __init__(self, host: LocalPeer, title: str) -> None:
        self.host = host
        self.title = title

    @abstractmethod
    def poll(self) -> Update:
        """Return the news, including the user's own messages. The first call adds the history."""

    @abstractmethod
    def send(self, text: str, paths: Sequence[str], question: str) -> None:
        """Send a text with local files, as the answer to `Status.question` unless that is ""."""

    @abstractmethod
    def cancel(self) -> str:
        """Cancel the current work, and describe the outcome."""

    @abstractmethod
    def is_settled(self, *, is_input_over: bool) -> bool:
        """Return whether a script may send its next line, or exit, as of the latest poll.

        Raises:
            SomaError: The work has failed, or needs the user.
        """

    def reply(self, request: RequestSummary, text: str, paths: Sequence[str]) -> None:
        """Send a text with local files, which joins a request."""
        raise UsageError(f"this conversation cannot reply to {request.id}")

    def mark_shown(self, ids: Sequence[str]) -> None:  # noqa: B027 - optional for a subclass
        """Record that the messages and approvals with these IDs were written out."""

    def save_files(self, id: str, directory: str) -> list[str]:
        """Save the files of the entry with an ID in a directory, and return their paths."""
        raise NotFoundError(f"{id} has no file to save in {directory}")


def is_interactive(options: output.OutputOptions) -> bool:
    """Return whether the view gets an editor, for which it needs a capable terminal."""
    is_capable = os.environ.get("TERM") != "dumb" and not options.json
    return is_capable and is_terminal(sys.stdin) and is_terminal(sys.stdout)


def run_view(options: output.OutputOptions, conversation: Conversation) -> None:
    """Lead a conversation until the user leaves, or until stdin ends and the work is settled.

    Raises:
        SomaError: Without an editor, the work has failed, has timed out or needs the user.
    """
    if is_interactive(options):
        _TerminalView(conversation).run()
    else:
        _PipeView(conversation, options).run()


def _render_entry(entry: Entry, save_hint: str, columns: int | None) -> Iterator[str]:
    if entry.kind == "notice":
        yield from rendering.render_notice(entry.text, columns)
        return
    if entry.kind == "step":
        first, *rest = rendering.render_text(entry.text, columns, "    ")
        yield from map(output.dim, [f"  · {first[4:]}", *rest])
        return
    name = output.sanitize_line(entry.sender) + (" asks" if entry.kind == "question" else "")
    colour = "green" if entry.kind == "sent" else "cyan"
    yield ""
    yield f"{click.style(name, fg=colour, bold=True)}  {output.dim(_format_time(entry.at))}"
    if entry.kind == "sent":
        yield from rendering.render_text(entry.text, columns, output.dim("  > "))
    else:
        yield from rendering.render_markdown(entry.text, columns)
    yield from format_actions(
        describe_actions(entry.actions, entry.omitted_actions), is_preview=False
    )
    for file in entry.attachments:
        label = f"{output.sanitize_line(file['name'])}  {output.format_size(file['size'])}"
        yield from rendering.render_text(label, columns, "  + ")
    if entry.attachments and entry.kind != "sent":
        yield from rendering.render_notice(f"to save: {save_hint}", columns)


def _format_time(at: str) -> str:
    with suppress(ValueError, OverflowError, OSError):  # The sender chooses the time.
        return f"{datetime.fromisoformat(at).astimezone():%b %d %H:%M}"
    return ""


class _PipeView:
    """Sends each line of stdin literally, and waits for its outcome. It decides no approval."""

    def __init__(self, conversation: Conversation, options: output.OutputOptions) -> None:
        self._conversation = conversation
        self._options = options
        self._unconfirmed: list[Entry] = []
        self._approval_ids: set[str] = set()
        self._warning = ""
        self._question = ""
        self._output: list[str] = []
        self._news = Event()

    def run(self) -> None:
        try:
            with listen_for_wakeups(self._conversation.host.folder, self._news.set):
                self._show_news()
                for data in sys.stdin.buffer:
                    if text := data.decode("utf-8-sig", "surrogateescape").rstrip():
                        self._conversation.send(text, (), self._question)
                        self._wait(is_input_over=False)
                self._wait(is_input_over=True)
        finally:
            if self._options.json:
                output.print_json(self._unconfirmed)
                self._confirm()

    def _wait(self, *, is_input_over: bool) -> None:
        clock = self._conversation.host.clock
        news_ms = clock.monotonic_ms()
        while True:
            if self._show_news():
                news_ms = clock.monotonic_ms()
            if self._conversation.is_settled(is_input_over=is_input_over):
                return
            if clock.monotonic_ms() - news_ms > REPLY_TIMEOUT_MS:
                raise TimedOutError(
                    f"nothing has arrived for {REPLY_TIMEOUT_MS // 60_000} minutes",
                    "nothing was cancelled, so run this command later without input",
                )
            self._news.wait(PIPE_POLL_INTERVAL_S)
            self._news.clear()

    def _show_news(self) -> bool:
        if (warning := request_tick(self._conversation.host)) != self._warning:
            output.print_warning(warning)
        update = self._conversation.poll()
        self._warning, self._question = warning, update.status.question
        self._unconfirmed += update.entries
        if not self._options.json:
            for entry in update.entries:
                hint = f"peer message show {entry.id[: output.ID_CHARS]} --save ."
                is_progress = entry.kind in ("sent", "step", "notice")
                columns = output.get_terminal_width(err=is_progress)
                click.echo("\n".join(_render_entry(entry, hint, columns)), err=is_progress)
            self._confirm()
        for approval in update.approvals:
            if approval.id not in self._approval_ids:
                self._approval_ids.add(approval.id)
                lines = rendering.render_approval(approval, "", output.get_terminal_width(err=True))
                click.echo("\n".join(lines), err=True)
        earlier_output, self._output = self._output, [*update.status.output]
        return bool(update.entries) or self._output != earlier_output

    def _confirm(self) -> None:
        output.ensure_output_written()
        if ids := [entry.id for entry in self._unconfirmed if entry.id]:
            self._conversation.mark_shown(ids)
        self._unconfirmed = []


class _TerminalView:
    """Prints the transcript above an editor, and carries out the user's input."""

    def __init__(self, conversation: Conversation) -> None:
        self._conversation = conversation
        self._host = conversation.host
        self._commands = {
            usage: summary
            for usage, summary in _COMMANDS.items()
            if conversation.commands is None or usage.split()[0] in conversation.commands
        }
        self._editor = Editor(self._commands)
        self._status = Status()
        self._approvals: dict[str, Approval] = {}  # The open ones that were printed, by code.
        self._used_codes: set[str] = set()
        self._rule: tuple[str, RuleDraft] | None = (
            None  # It takes the typed lines, after `/always`.
        )
        self._paths: list[str] = []  # The files for the next message.
        self._file_ids: list[str] = []  # The entries that `/save` numbers from 1.
        self._unconfirmed_ids: list[str] = []
        self._key_count = 0
        self._typed_at_ms = self._host.clock.wall_ms()
        self._next_sync_ms = 0
        self._is_open = True
        self._is_woken = False

    def run(self) -> None:
        if isinstance(share := self._host.raw_share, WatchdogShare):
            share.on_fatal_stall = lambda _: self._editor.close()
        title = output.sanitize_line(self._conversation.title)
        for row in rendering.render_text(title, self._editor.columns, "  "):
            click.echo(output.bold(row))
        click.echo(
            output.dim("  /help lists the commands. Ctrl-C offers to cancel. Ctrl-D leaves.")
        )
        clock, idle_at_ms = self._host.clock, 0
        with self._editor.open(), listen_for_wakeups(self._host.folder, self._wake):
            while self._is_open:
                self._is_woken = False
                self._refresh()
                is_idle = not self._status.is_busy and clock.monotonic_ms() >= idle_at_ms
                interval_ms = IDLE_POLL_INTERVAL_MS if is_idle else POLL_INTERVAL_MS
                try:
                    typed = self._editor.inputs.get(timeout=interval_ms / 1000)
                    idle_at_ms = clock.monotonic_ms() + IDLE_POLL_INTERVAL_MS
                    self._handle(typed)
                except Empty:
                    continue
                except SomaError as error:
                    self._notify(str(error))
        self._confirm()
        if self._paths:
            self._notify(f"not sent: {self._list_files()}")
        if self._status.work:
            self._notify(f"leaving does not cancel {self._status.work}")

    def _wake(self) -> None:
        if not self._is_woken:  # A flood of wakeups must not delay the user's input.
            self._is_woken = True
            self._editor.inputs.put(UserInput("wakeup", self._status))

    def _refresh(self) -> None:
        """Print the news and update the status. An error is shown there for as long as it lasts."""
        try:
            if (now_ms := self._host.clock.monotonic_ms()) >= self._next_sync_ms:
                self._next_sync_ms = now_ms + SYNC_INTERVAL_MS
                request_tick(self._host, in_background=True)
            self._show(self._conversation.poll())
        except SomaError as error:
            self._status = Status(output.sanitize_line(str(error)))
        hints = [output.sanitize_line(self._status.hint)]
        if outage := self._host.home.problems.get_outage():
            hints = [output.sanitize_line(f"Messages wait: {show(self._host, outage.text)}")]
        if self._approvals:
            hints.append(
                f"{format_count(len(self._approvals), 'approval')} to decide: see /approve"
            )
        if self._paths:
            hints.append(f"Attached: {self._list_files()}")
        text = complete_hints(self._status.text)
        self._editor.show_status(self._status._replace(text=text, hint="\n".join(hints)))

    def _show(self, update: Update) -> None:
        self._status = update.status
        columns = self._editor.columns
        lines: list[str] = []
        ids = [entry.id for entry in update.entries if entry.id]
        for entry in update.entries:
            if entry.attachments and entry.kind != "sent":
                self._file_ids.append(entry.id)
            lines += _render_entry(entry, f"/save {len(self._file_ids)} [DIR]", columns)
        current = {_identify(approval): approval for approval in update.approvals}
        for code, approval in list(self._approvals.items()):
            if current.pop(_identify(approval), None) is None:
                del self._approvals[code]
                text = f"approval {code} was decided elsewhere, withdrawn or changed"
                lines += rendering.render_notice(text, columns)
        for approval in current.values():
            self._approvals[code := self._draw_code()] = approval
            lines += rendering.render_approval(approval, code, columns)
            ids.append(approval.id)
        if lines:
            self._editor.print_lines(lines)
            output.ensure_output_written()
        self._unconfirmed_ids += ids
        self._confirm()

    def _confirm(self) -> None:
        """Confirm the printed items, unless the user is away and should be notified (TERM-4)."""
        now_ms = self._host.clock.wall_ms()
        if has_typed := self._editor.key_count != self._key_count:
            self._key_count, self._typed_at_ms = self._editor.key_count, now_ms
        if self._unconfirmed_ids and (has_typed or now_ms - self._typed_at_ms < ABSENCE_MS):
            self._conversation.mark_shown(self._unconfirmed_ids)
            self._unconfirmed_ids = []

    def _draw_code(self) -> str:
        """Return a random code that this view has never used. A collision makes it longer."""
        code = ""
        while len(code) < CODE_DIGITS or code in self._used_codes:
            code += str(int.from_bytes(self._host.entropy.random_bytes(4)) % 10)
        self._used_codes.add(code)
        return code

    def _handle(self, typed: UserInput) -> None:
        if typed.action == "wakeup":
            return
        rule, self._rule = self._rule, None  # Anything but an answer ends its questions.
        if typed.action == "leave":
            self._leave()
        elif typed.action == "cancel":
            self._refresh()
            if typed.status.work != self._status.work:
                raise UsageError(f"{typed.status.work} is over, so nothing was cancelled")
            self._editor.show_status(Status(f"Cancelling {typed.status.work}…"))
            self._notify(self._conversation.cancel())
        elif match := _COMMAND.fullmatch(typed.text):
            self._run_command(match[1] or match[3], match[2] or match[4] or "")
        elif rule:
            self._answer_rule(*rule, typed.text)
        else:
            try:
                self._conversation.send(typed.text, self._paths, typed.status.question)
            except SomaError as error:
                raise SomaError(f"not sent: {error}", "the Up key recalls your text") from error
            self._paths = []

    def _run_command(self, name: str, argument: str) -> None:
        if not any(usage.split()[0] == name for usage in self._commands):
            raise UsageError(f"{name} is no command", "see /help, or start a message with a space")
        handlers: dict[str, Callable[[str], None]] = {
            "/attach": self._attach,
            "/detach": lambda _: self._paths.clear(),
            "/save": self._save,
            "/approve": partial(self._decide, approve=True),
            "/always": self._begin_rule,
            "/deny": partial(self._decide, approve=False),
            "/requests": self._show_requests,
            "/reply": self._reply,
            "/help": lambda _: self._print_help(),
            "/exit": lambda _: self._leave(),
        }
        handlers[name](argument)

    def _show_requests(self, argument: str) -> None:
        text = run_requests_command(self._host, argument)
        self._editor.print_lines(["", *rendering.render_text(text, self._editor.columns, "  ")])

    def _reply(self, argument: str) -> None:
        prefix, _, text = argument.partition(" ")
        if not text.strip():
            raise UsageError("use /reply ID TEXT", "/requests lists the IDs")
        if outcome := reply_if_task(self._host, prefix, text, has_files=bool(self._paths)):
            self._editor.print_lines(rendering.render_text(outcome, self._editor.columns, "  "))
            return
        request = find_joinable_request(self._host, prefix)
        self._conversation.reply(request, text, self._paths)
        self._paths = []

    def _leave(self) -> None:
        self._is_open = False

    def _print_help(self) -> None:
        rows = (self._commands | _KEYS).items()
        self._editor.print_lines(["", *(f"  {usage:21}{summary}" for usage, summary in rows)])

    def _attach(self, argument: str) -> None:
        if not os.path.isfile(path := _parse_path(argument)):
            raise UsageError(f"{argument!r} is not a file", "use /attach FILE; Tab completes it")
        self._paths.append(path)

    def _list_files(self) -> str:
        return output.sanitize_line(", ".join(map(os.path.basename, self._paths)))

    def _save(self, argument: str) -> None:
        number, _, directory = argument.partition(" ")
        ids = {str(position): id for position, id in enumerate(self._file_ids, 1)}
        if (id := ids.get(number or str(len(ids)))) is None:
            raise UsageError("there is no such file", "use the /save command below its message")
        for path in self._conversation.save_files(id, _parse_path(directory.strip() or ".")):
            self._notify(f"saved {path}")

    def _get_approval(self, code: str) -> Approval:
        if (shown := self._approvals.get(code)) is None:
            for each, approval in self._approvals.items():
                columns = self._editor.columns
                lines = rendering.render_approval(approval, each, columns, is_full=True)
                self._editor.print_lines(lines)
            remedy = "use a command from the frame" if self._approvals else "no approval is open"
            raise UsageError("nothing was decided", remedy)
        return shown

    def _begin_rule(self, argument: str) -> None:
        code, _, text = argument.partition(" ")
        shown = self._get_approval(code)
        options = DecisionOptions(corrections=_parse_corrections(shown, text))
        check_decision(shown, approve=True, always=True, options=options)
        if options.corrections:
            self._notify(
                f"you correct {', '.join(map(escape_name, options.corrections))} in this call"
            )
        self._ask_about_rule(code, RuleDraft(shown, options.corrections))

    def _ask_about_rule(self, code: str, draft: RuleDraft) -> None:
        self._rule = code, draft
        if (name := draft.next_name) is None:
            self._notify(f"{draft.describe()} Type y to approve and add this rule, or n.")
            return
        self._notify(
            f"{draft.format_label(name)} is {draft.preview_value(name)}. In later calls, allow "
            f"{list_typed_choices(draft, name)}? Or type n to stop."
        )

    def _answer_rule(self, code: str, draft: RuleDraft, text: str) -> None:
        answer = text.strip().lower()
        if answer in ("n", "no"):
            self._notify(f"approval {code}: nothing was decided")
            return
        if (name := draft.next_name) is not None:
            self._rule = code, draft  # A mistake leaves the question open.
            draft = read_typed_answer(draft, name, text)
        elif answer in ("y", "yes"):
            self._apply_decision(code, draft.options, approve=True, always=True)
            return
        self._ask_about_rule(code, draft)

    def _decide(self, argument: str, *, approve: bool) -> None:
        code, _, text = argument.partition(" ")
        shown = self._get_approval(code)
        options = DecisionOptions(corrections=_parse_corrections(shown, text) if approve else {})
        self._apply_decision(code, options, approve=approve, reason="" if approve else text)

    def _apply_decision(
        self,
        code: str,
        options: DecisionOptions,
        *,
        approve: bool,
        always: bool = False,
        reason: str = "",
    ) -> None:
        shown = self._get_approval(code)
        current = find_approval(self._host, shown.id)
        if _identify(current) != _identify(shown):
            raise UsageError(f"approval {code} is no longer open, so nothing was decided")
        decided = decide(
            self._host, current, approve=approve, reason=reason, always=always, options=options
        )
        del self._approvals[code]
        outcome = [] if decided.state == "decided" else [decided.state]
        outcome += [f"{escape_name(name)} is corrected" for name in options.corrections]
        self._notify(f"approval {code}: {'; '.join([*outcome, *decided.notes])}")

    def _notify(self, text: str) -> None:
        self._editor.print_lines(rendering.render_notice(text, self._editor.columns))


def _parse_corrections(approval: Approval, text: str) -> dict[str, str]:
    """Return the corrections that follow a code. Any other text might be meant as a condition."""
    if text and not approval.is_correctable:
        raise UsageError("an approval can have no condition", "remove the text, or use /deny")
    if _CORRECTION.sub("", text).strip():
        raise UsageError(
            "an approval can have corrections, but no condition", 'write each as FIELD="VALUE"'
        )
    assignments = (f"{name}={quoted}{word}" for name, quoted, word in _CORRECTION.findall(text))
    return parse_assignments(approval.fields, assignments)


def _identify(approval: Approval) -> tuple[str, ...]:
    """Return the values that must be the same for a decision as when the approval was shown."""
    return approval.id, approval.digest, approval.text, approval.sender, approval.at, approval.state


def _parse_path(text: str) -> str:
    """Return a typed path, or one that the terminal has quoted because it was dropped on it."""
    spellings = (text, text.strip("'\""), re.sub(r"\\(.)", r"\1", text))
    return next(filter(os.path.exists, map(expand_user_path, spellings)), text)
