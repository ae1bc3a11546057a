"""Report a turn's latest steps to the machines on which a chat with its agent is open (LIVE-3).

The steps stay in memory until the owner watches. A report replaces the previous one, in the turn's
directory for its own machine and in the shared folder for another. No failure disturbs the turn.
"""

from __future__ import annotations

import json
import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Literal

from peer.agents.connections.store import CALL
from peer.agents.definition.config import load_agent_config
from peer.agents.journal.descriptions import describe_actions, format_action
from peer.agents.journal.store import JournalStore
from peer.agents.live import presence
from peer.agents.replication.channel import STEPS_FILE
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector, mask_spans
from peer.home.storage.paths import write_private
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.live import ReportedStep, StepKind, StepReport
from soma_protocol.records import replace

MAX_STEP_CHARS = 300
MAX_TEXT_CHARS = 2_000  # Of a model's interim text.
_MAX_KEPT_CHARS = 6_000  # The rest of a secret that begins in the shown part is still there.
_MAX_KEPT_STEPS = 2 * limits.steps_max  # Likewise for the start of a key with several lines.
_MAX_REPORT_BYTES = 40_000
_LOCAL_FILE = "steps.json"
_LOCAL_INTERVAL_MS = 200


def load_report(folder: str) -> StepReport | None:
    """Return the report in a turn's directory, or None if it has none."""
    with suppress(OSError, ValueError), open(os.path.join(folder, _LOCAL_FILE), "rb") as file:
        return wire.trusted(StepReport, json.load(file))
    return None


class StepReporter:
    """The steps of one running turn.

    Attributes:
        draft: The end of the reply that its model is writing, or empty.
    """

    def __init__(self, agent: LocalPeer, host: LocalPeer, folder: str) -> None:
        """Prepare the reports.

        Args:
            agent: The agent.
            host: The peer of its machine, whose secrets are masked too.
            folder: The turn's private directory.
        """
        config = load_agent_config(agent.home)
        self.draft = ""
        self._agent = agent
        self._host = host
        self._folder = folder
        self._has_engine = bool(config.engines)
        self._detectors = (SecretDetector(agent, [config.directory]), SecretDetector(host))
        self._steps = deque[ReportedStep](maxlen=_MAX_KEPT_STEPS)
        self._masked: list[ReportedStep] = []
        self._count = self._masked_count = self._entry_id = 0
        self._next_local_ms = self._next_remote_ms = 0
        self._sent: dict[str, StepReport] = {}  # By the reader's name.

    def add(self, kind: StepKind, text: str) -> None:
        """Keep a step, unless it is blank."""
        if text := text[:_MAX_KEPT_CHARS].rstrip().encode(errors="replace").decode():
            self._steps.append(ReportedStep(kind=kind, text=text))
            self._count += 1

    def publish(self, *, is_last: bool = False) -> None:
        """Update the watchers' reports if that is due, or if the runner has ended (`is_last`)."""
        agent = self._agent
        now_ms = agent.clock.monotonic_ms()
        if is_last or now_ms >= self._next_local_ms:
            self._next_local_ms = now_ms + _LOCAL_INTERVAL_MS
            with suppress(SomaError):
                if presence.is_watched_locally(agent):
                    self._send_report(None, is_last=is_last)
        if now_ms >= self._next_remote_ms or (is_last and self._sent.keys() - {self._host.name}):
            delay_ms = presence.get_pace(agent).renewal_ms  # A hung folder must not slow the turn.
            with suppress(SomaError):
                for machine, watch in presence.fetch_watches(agent):
                    is_owed = is_last and machine.name in self._sent
                    if is_owed or presence.is_current(agent, watch.at):
                        self._send_report(machine, is_last=is_last)
                delay_ms = presence.get_pace(agent).poll_ms
            self._next_remote_ms = agent.clock.monotonic_ms() + delay_ms

    def _send_report(self, machine: Member | None, *, is_last: bool) -> None:
        agent = self._agent
        if (turn := agent.home[TurnStore].get_running_turn()) is None:
            return
        self._add_actions(turn)
        steps = self._mask_latest_steps()
        report = StepReport(
            network=agent.identity.network,
            author=agent.name,
            key=agent.signer.key,
            reader=machine.name if machine else self._host.name,
            agent=agent.name,
            at=agent.clock.wall_ms(),
            turn=turn.id,
            state="ended" if is_last else self._describe_delivery(turn),
            skipped=self._count - len(steps),
            steps=tuple(steps),
            steered=tuple(agent.home[JournalStore].list_steered(turn.journal_id)),
            draft=self._mask_draft() if self.draft and not is_last else None,
        )
        sent = self._sent.get(report.reader)
        is_recent = sent and 0 <= report.at - sent.at < presence.get_pace(agent).renewal_ms
        if sent and is_recent and replace(sent, at=report.at) == report:
            return
        if machine is None:
            path = os.path.join(self._folder, _LOCAL_FILE)
            write_private(path, canonical.encode(wire.dump(report)), durable=False)
        else:
            with presence.open_channel(agent, machine, agent.name) as channel:
                channel.publish_document(STEPS_FILE, report)
        self._sent[report.reader] = report

    def _describe_delivery(self, turn: TurnRecord) -> Literal["steers", "waits"]:
        if not self._has_engine:
            return "waits"
        from peer.agents.live.steering import is_steerable  # It loads the briefing's code.

        return "steers" if is_steerable(self._agent, turn, self._folder) else "waits"

    def _add_actions(self, turn: TurnRecord) -> None:
        """Add what a command has done from other processes. An engine reports its tools itself."""
        journal = self._agent.home[JournalStore]
        for entry in () if self._has_engine else journal.list_entries(turn.journal_id):
            if entry.turn_id == turn.id and entry.id > self._entry_id and entry.kind != CALL:
                self._entry_id = entry.id
                for action in describe_actions(self._agent, [entry]):
                    text = ": ".join(filter(None, [format_action(action), action.text]))
                    self.add("message" if action.id else "action", text)

    def _mask_draft(self) -> str | None:
        """Return the shown part of the draft, without an ending that may become a secret."""
        text = self.draft.encode(errors="replace").decode()
        end = min(detector.find_unfinished_start(text) for detector in self._detectors)
        spans = [span for each in self._detectors for span in each.locate(text) if span[1] < end]
        return mask_spans(text[:end], spans).rstrip()[-MAX_STEP_CHARS:] or None

    def _mask_latest_steps(self) -> list[ReportedStep]:
        if self._masked_count != self._count:
            self._masked_count = self._count
            self._masked = [*_mask_steps(self._steps, self._detectors)][-limits.steps_max :]
            sizes = [len(canonical.encode(wire.dump(step))) for step in self._masked]
            while sum(sizes) > _MAX_REPORT_BYTES:
                del sizes[0], self._masked[0]
        return self._masked


def _mask_steps(
    steps: Sequence[ReportedStep], detectors: Sequence[SecretDetector]
) -> Iterator[ReportedStep]:
    """Yield the shown part of each step. They are searched as one text, as a key has many lines."""
    joined = "\n".join(step.text for step in steps)
    spans = [span for detector in detectors for span in detector.locate(joined)]
    offset = 0
    for step in steps:
        text = step.text[: MAX_TEXT_CHARS if step.kind == "text" else MAX_STEP_CHARS]
        own_spans = [
            (name, max(start - offset, 0), end - offset)
            for name, start, end in spans
            if start < offset + len(text) and end > offset
        ]
        yield replace(step, text=mask_spans(text, own_spans) + ("…" if text != step.text else ""))
        offset += len(step.text) + 1
