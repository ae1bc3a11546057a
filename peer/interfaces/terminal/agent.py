"""The conversation with an agent on any of its owner's machines, as a source for the view.

Each poll reads the running turn's steps. The mail and the approvals are read when the host's
database or the turn has changed. The agent's state costs most, and is read soon after any change,
every second while something is under way, and rarely while the chat is idle.
"""

from __future__ import annotations

import textwrap
from collections import deque
from collections.abc import Iterator, Sequence

from peer.agents.connections.store import CALL
from peer.agents.files import open_attachments
from peer.agents.live.presence import get_pace
from peer.agents.replication.receive import refresh_copies
from peer.agents.requests.board import RequestSummary
from peer.agents.status import AgentSummary, list_agents, open_agent_records
from peer.agents.turns.limits import PAUSED_BY_USER
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.agents.watch import AgentWatch, describe_delivery
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.bus.mail.save_attachments import save_attachments
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.storage.statistics import get_last_item_row_id
from peer.home.text import format_count, one_line
from peer.interfaces import conversation, sending
from peer.interfaces.terminal.view import Conversation, Entry, Status, Update
from peer.interfaces.views.standbys import describe_takeover
from peer.service.tick.receiving import fetch_presence
from peer.trust.approvals.decisions import list_pending
from peer.trust.approvals.kinds import request_update
from peer.trust.approvals.store import Approval
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError

HISTORY_MESSAGES = 10
MAX_MESSAGES = 100  # Unread messages are shown up to this age.
_RELOADED_MESSAGES = 4
_MAX_TURNS = 10
_OUTPUT_LINES = 5
_DRAFT_COLUMNS = 72
_MAX_STEP_CHARS = 220
_MIN_RELOAD_INTERVAL_MS = 300  # A short turn changes the databases several times.
_RELOAD_INTERVAL_MS = 1_000
_IDLE_RELOAD_INTERVAL_MS = 15_000
_FETCH_INTERVAL_MS = 3_000
_HINTS = {
    "starts": "A message starts a request.",
    "steers": "A message steers this turn.",
    "waits": "A message waits for the next turn.",
}


def find_agent(host: LocalPeer, name: str) -> AgentSummary:
    """Return one of the user's agents, or raise `NotFoundError`."""
    for agent in list_agents(host, names=[name]):
        return agent
    names = ", ".join(agent.name for agent in list_agents(host))
    remedy = f"choose from {names}" if names else "add one with `peer agent add`"
    raise NotFoundError(f"you have no agent named {one_line(name, 40)}", remedy)


class AgentConversation(Conversation):
    """An agent's mail with its owner, its steps, its failures and its approvals."""

    def __init__(
        self, host: LocalPeer, agent: AgentSummary, watch: AgentWatch, *, has_editor: bool
    ) -> None:
        """Prepare the conversation.

        Args:
            host: The peer of the user's machine.
            agent: The result of `find_agent`.
            watch: The open watch of that agent.
            has_editor: Whether a person watches. A script gets no history but unread messages.
        """
        place = "" if agent.is_local else f" on {agent.machine}"
        super().__init__(host, f"{agent.name}{place}{agent.role and ': '}{agent.role}")
        self._name = agent.name
        self._agent = agent
        self._watch = watch
        self._has_editor = has_editor
        self._is_first_poll = True
        self._state_stamp: object = None
        self._mail_stamp: object = None
        self._hint = ""
        self._last_row_ids: list[int] = []
        self._entries: list[Entry] = []  # They outlast a poll that fails halfway.
        self._listed_ids: set[str] = set()
        self._steered_ids: set[str] = set()
        self._failed_turn_ids: set[int] = set()
        self._turns: list[TurnRecord] = []
        self._open_journals: set[int | None] = set()
        self._messages: list[Message] = []
        self._approvals: list[Approval] = []
        # A command's output usually becomes its answer, so it stays out of the transcript.
        self._output: deque[tuple[int, str]] = deque(maxlen=_OUTPUT_LINES)
        self._next_fetch_ms = self._loaded_ms = 0
        self._open_turn = 0  # The turn that a cancellation would end.
        self._last_step = ""
        self._sent_id = ""
        self._status = Status()

    def poll(self) -> Update:
        """Return the new steps, messages and failures, and the open approvals."""
        live = self._watch.poll()
        for step in live.steps:
            text = self._last_step = one_line(step.text, _MAX_STEP_CHARS)
            if step.kind == "output" and self._has_editor:
                self._output.append((step.turn, text))
            else:
                self._entries.append(Entry("step", text))
        if steered := set(live.steered) - self._steered_ids:
            self._steered_ids |= steered
            if not self._is_first_poll:
                self._notify(f"the running turn has taken {format_count(len(steered), 'message')}")
        with self.host.home.db.pin_data_version(), self._watch.pin_data_version():
            self._reload_if_due(live.turn)
        entries, self._entries = self._entries, []
        output = [text for turn, text in self._output if turn == live.turn]
        output += textwrap.wrap(live.draft, _DRAFT_COLUMNS)[-_OUTPUT_LINES:]
        return Update(entries, self._status._replace(output=output), self._approvals)

    def _reload_if_due(self, turn: int | None) -> None:
        now_ms = self.host.clock.monotonic_ms()
        # This process's own decisions change the stamp through `request_update`.
        stamp = (self.host.home.db.get_change_stamp("key_value"), turn)
        version = (stamp, self._watch.get_data_version())
        if not self._has_editor or self._state_stamp is None:
            interval_ms = 0
        elif version != self._state_stamp:
            interval_ms = _MIN_RELOAD_INTERVAL_MS
        elif turn is not None or self._is_answer_awaited():
            interval_ms = _RELOAD_INTERVAL_MS
        else:
            interval_ms = _IDLE_RELOAD_INTERVAL_MS
        if now_ms - self._loaded_ms >= interval_ms:
            self._load_agent()
            self._mail_stamp, self._state_stamp, self._loaded_ms = None, version, now_ms
            if interval_ms == _IDLE_RELOAD_INTERVAL_MS or not self._has_editor:
                self._messages = []  # A delayed message may belong before the latest ones.
        if stamp != self._mail_stamp:
            self._reload(turn)
            self._mail_stamp = stamp

    def _is_answer_awaited(self) -> bool:
        """Return whether the last message is this chat's, and nothing keeps the agent from it."""
        is_last = any(message.id == self._sent_id for message in self._messages[-1:])
        return is_last and not (self._approvals or self._agent.reason)

    def _notify(self, text: str) -> None:
        self._entries.append(Entry("notice", text))

    def _load_agent(self) -> None:
        if not self._agent.is_local and self.host.clock.monotonic_ms() >= self._next_fetch_ms:
            self._fetch_state()
        self._agent = find_agent(self.host, self._name)
        self._hint = _HINTS[describe_delivery(self.host, self._name)]
        self._load_turns()

    def _reload(self, turn: int | None) -> None:
        self._approvals = [each for each in list_pending(self.host) if each.agent == self._name]
        self._messages = self._load_messages()
        question = conversation.find_open_question(self.host, self._name, self._messages)
        earlier = list(self._skip_history(question)) if self._is_first_poll else []
        new = [
            message
            for message in self._messages
            if message.id not in self._listed_ids
            # Until this machine has received its message, it could not mark that as read.
            if message.to != self.host.name or find_message(self.host, message.id)
        ]
        self._listed_ids.update(message.id for message in new)
        # The history and the owner's messages come before the steps, and the replies after them.
        is_leading = self._is_first_poll or all(message.sender != self._name for message in new)
        position = 0 if is_leading else len(self._entries)
        self._entries[position:position] = [*earlier, *map(self._to_entry, new)]
        self._is_first_poll = False
        self._status = self._build_status(turn, question)

    def _load_messages(self) -> list[Message]:
        """Return the conversation. Only its end is read again, unless all of that is new."""
        if self._messages and self._agent.is_local:  # A copy may deliver older messages late.
            with open_agent_records(self.host, self._name) as agent:
                row_ids = [
                    get_last_item_row_id(peer.home.db) for peer in (self.host, agent) if peer
                ]
            if row_ids == self._last_row_ids:
                return self._messages
            self._last_row_ids = row_ids
            latest = conversation.list_conversation(self.host, self._name, _RELOADED_MESSAGES)
            ids = {message.id for message in latest}
            if latest and latest[0].id in self._listed_ids:
                earlier = [message for message in self._messages if message.id not in ids]
                return [*earlier, *latest][-MAX_MESSAGES:]
        return conversation.list_conversation(self.host, self._name, MAX_MESSAGES)

    def _fetch_state(self) -> None:
        """Read another machine's heartbeat and copy, for neither of which the service wakes."""
        host = self.host
        fetch_presence(host)
        refresh_copies(host)
        if host.home.received.count_ready_items():
            request_update(host)
        interval_ms = max(_FETCH_INTERVAL_MS, get_pace(host).poll_ms)
        self._next_fetch_ms = host.clock.monotonic_ms() + interval_ms

    def _load_turns(self) -> None:
        with open_agent_records(self.host, self._name) as agent:
            if agent is None:
                return
            self._turns = agent.home[TurnStore].list_own_turns(_MAX_TURNS)
            causes = agent.home[TurnStore].list_causes("pending", "waiting")
        self._open_journals = {cause.journal_id for cause in causes if cause.journal_id}
        for turn in reversed(self._turns):
            if turn.outcome == "failed" and turn.id not in self._failed_turn_ids:
                self._failed_turn_ids.add(turn.id)
                is_open = turn.journal_id in self._open_journals
                if not self._is_first_poll or (is_open and turn is self._turns[0]):
                    error = one_line(turn.error, _MAX_STEP_CHARS)
                    if not (self._last_step and error.endswith(self._last_step)):
                        self._entries.append(Entry("step", error))
                    outcome = "failed, and will be repeated" if is_open else "did not finish"
                    self._notify(f"turn {turn.id} {outcome}; {self._suggest_log(turn.id)}")

    def _suggest_log(self, turn_id: int) -> str:
        place = "" if self._agent.is_local else f" on {self._agent.machine}"
        return f"see `peer agent log {self._name} {turn_id}`{place}"

    def _skip_history(self, question: Message | None) -> Iterator[Entry]:
        """Leave out the older messages that have been read, and yield a notice that says so."""
        for message in self._messages[: -HISTORY_MESSAGES if self._has_editor else None]:
            if (message.read or message.to != self.host.name) and message != question:
                self._listed_ids.add(message.id)
        if self._has_editor and (self._listed_ids or len(self._messages) == MAX_MESSAGES):
            yield Entry("notice", "earlier messages are left out; `peer web` shows more")

    def _to_entry(self, message: Message) -> Entry:
        text = "(erased by its author)" if message.erased else message.text
        text = text if message.understood or message.erased else "(needs a newer version)"
        fields = (
            message.id,
            message.at,
            message.attachments,
            message.actions,
            message.omitted_actions,
        )
        if message.sender != self._name:
            sender = "you" if message.sender == self.host.name else f"you, via {message.sender}"
            return Entry("sent", text, sender, *fields)
        if message.kind == "question":
            return Entry("question", text, self._name, *fields)
        label = "alert" if message.kind == "alert" else "automatic" * message.auto
        return Entry("received", text, f"{self._name} ({label})" if label else self._name, *fields)

    def _describe_obstacle(self) -> str:
        """Return why the agent takes no turns, with the fix, or ""."""
        agent = self._agent
        if agent.reason == PAUSED_BY_USER:
            return f"{agent.name} is paused; continue with `peer agent resume {agent.name}`"
        text = agent.reason and f"{agent.name} cannot run: {agent.reason}"
        if agent.state == "offline":
            move = f"start it, or run `peer agent move {agent.name} DIR`"
            text += f"; {describe_takeover(agent) or move}"
        elif text and agent.state == "paused" and not agent.is_local:
            text += f" (on {agent.machine})"
        return text

    def _build_status(self, turn: int | None, question: Message | None) -> Status:
        """Describe what the agent does, and what a message would do (TERM-3)."""
        name = self._name
        unfinished = next((t for t in self._turns if t.journal_id in self._open_journals), None)
        number = self._open_turn = turn or (unfinished.id if unfinished else 0)
        status = Status(work=f"turn {number} of {name}" if number else "")
        if obstacle := self._describe_obstacle():
            status = status._replace(text=obstacle, hint="A message waits until it can run.")
        else:
            text = self._describe_activity(turn, unfinished, question)
            status = status._replace(text=text, hint=self._hint, is_busy=turn is not None)
        if question and question.id in self._listed_ids:
            hint = f'A message answers "{one_line(question.text, 56)}"'
            return status._replace(hint=hint, question=question.id)
        return status

    def _describe_activity(
        self, turn: int | None, unfinished: TurnRecord | None, question: Message | None
    ) -> str:
        agent = self._agent
        waiting = f"{format_count(agent.waiting_messages, 'message')} not taken up yet"
        if turn is not None:
            return f"{agent.name} is working" + (f"; {waiting}" if agent.waiting_messages else "")
        if question or self._approvals:
            return f"{agent.name} waits for you"
        if unfinished and unfinished.outcome != "running":
            is_failed = unfinished.outcome == "failed"
            return f"{agent.name} {'will try again' if is_failed else 'waits for a result'}"
        if agent.waiting_messages:
            return waiting
        sent = find_message(self.host, self._sent_id) if self._sent_id else None
        if sent and sent.acknowledged_at is None and sent.id in [m.id for m in self._messages[-1:]]:
            return f"Sent; {agent.name} has not confirmed it yet"
        return ""

    def send(self, text: str, paths: Sequence[str], question: str) -> None:
        """Send a message as the owner, and report anything that delays its delivery."""
        files = open_attachments(self.host, paths)
        sent = conversation.send_to_agent(
            self.host,
            self._name,
            text,
            attachments=files,
            reply_to=question,
            may_answer=bool(question),
        )
        self._mail_stamp, self._loaded_ms = None, self.host.clock.monotonic_ms()
        if sent.state == "held":
            raise HumanNeededError(sending.describe_delivery(sent))
        self._sent_id = sent.ids[0]
        if sent.state == "queued" or sent.is_duplicate:
            self._notify(sending.describe_delivery(sent))

    def reply(self, request: RequestSummary, text: str, paths: Sequence[str]) -> None:
        """Send a message that joins one of the agent's requests."""
        if request.agent != self._name:
            raise UsageError(
                f"that is a request of {request.agent}", f"reply in `peer chat {request.agent}`"
            )
        self.send(text, paths, request.id)

    def cancel(self) -> str:
        """Cancel the agent's turn, and return whether its machine has confirmed that."""
        self._state_stamp = None
        [outcome] = conversation.control_agents(self.host, "cancel", [self._name])
        if outcome.is_applied:
            self._failed_turn_ids.add(self._open_turn)  # Its end needs no further report.
        return outcome.text

    def is_settled(self, *, is_input_over: bool) -> bool:
        """Return whether the latest message has its outcome, or the agent has asked back.

        Raises:
            HumanNeededError: The agent cannot run, or waits for a decision.
            SomaError: Its turn has failed, or has ended without an answer.
        """
        ids = [message.id for message in self._messages]
        if self._sent_id not in ids:
            return True
        sent, *later = self._messages[ids.index(self._sent_id) :]
        if any(message.id not in self._listed_ids for message in later):
            return False
        journals = {turn.journal_id for turn in self._turns if sent.id in turn.causes}
        if self._has_outcome(sent, is_served=bool(journals and not journals & self._open_journals)):
            if later and later[-1].auto and later[-1].kind == "note":
                remedy = f"see `peer agent log {self._name}`"
                raise SomaError(f"{self._name} has not answered", remedy)
            return True
        if obstacle := self._describe_obstacle():
            raise HumanNeededError(f"your message waits, because {obstacle}")
        turn = next((turn for turn in self._turns if turn.journal_id in journals), None)
        if turn is None or turn.outcome == "running":
            return False
        if turn.outcome == "failed":
            raise SomaError(f"turn {turn.id} has failed", self._suggest_log(turn.id))
        if any(each.details.get("kind", each.kind) == CALL for each in self._approvals):
            raise HumanNeededError(f"{self._name} waits for your decision", "see `peer approve`")
        return bool(self._status.question)

    def _has_outcome(self, sent: Message, *, is_served: bool) -> bool:
        if sent.kind != "question":  # The continuation replies to the original request, if at all.
            return is_served
        home = self.host.home
        mailbox, stored = Mailbox(home, self.host.identity), home.messages.get(sent.id)
        return mailbox.is_settled(stored) and all(
            reply.id in self._listed_ids for _, reply in mailbox.list_replies(stored)
        )

    def mark_shown(self, ids: Sequence[str]) -> None:
        """Mark the messages as read, and tell the agent's machine that it need not notify."""
        stored = [message for id in ids if (message := find_message(self.host, id))]
        if unread := [each for each in stored if each.read_at is None and not each.is_local]:
            Mailbox(self.host.home, self.host.identity).mark_read(unread, self.host.clock.wall_ms())
        self._watch.mark_shown(id for id in ids if id != self._sent_id)

    def save_files(self, id: str, directory: str) -> list[str]:
        """Save a message's files under new names, and return their paths."""
        with open_agent_records(self.host, self._name) as agent:
            for peer in (self.host, agent):
                if peer and peer.folder and (message := find_message(peer, id)):
                    return [file.path for file in save_attachments(peer, message, directory)]
        raise NotFoundError(
            "these files were sent to another of your machines",
            f"save them in `peer chat {self._name}` on {self._agent.machine}",
        )
