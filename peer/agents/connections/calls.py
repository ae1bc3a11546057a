"""Make the calls of one connection: the only place that applies permission, journal and masking.

A read is sent as it is. A changing call is first compared with the stored ones (CALL-3):

1. If its journal has an identical call, the caller gets its state, or its result once.
2. It is refused if an identical call is open for another input of its request, or for another slot
   of its routine.
3. Its request's newest input is fetched (`fetching.py`). It is refused if the engine is about to
   get that as steering.
4. It takes over the approval of its request's identical call that the service has turned away.
   Without one, it is held if no rule lets it pass (`matching.py`), or is in doubt (`doubt.py`).
5. Otherwise it is committed as `sending`, and then sent. So a kill at any point leaves a call that
   is done, unknown, or was never sent.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from typing import Any

from peer.agents.connections.absence import read_orders
from peer.agents.connections.approvals import (
    announce_calls,
    clear_problem,
    report_problem,
)
from peer.agents.connections.doubt import explain_doubt, list_unread_for_call, record_held_rule
from peer.agents.connections.fetching import fetch_from_mailboxes, fetch_from_requester
from peer.agents.connections.fields import parse_readable_fields
from peer.agents.connections.kept_servers import find_request_id
from peer.agents.connections.matching import Verdict
from peer.agents.connections.offering import select_tools
from peer.agents.connections.paths import normalize_call
from peer.agents.connections.permissions import (
    covers_target,
    find_connection,
    hash_connection,
    is_declared_read,
    is_selected,
)
from peer.agents.connections.reply_files import ReplyFolder, keep_reply, load_reply
from peer.agents.connections.results import CallResult
from peer.agents.connections.rivals import ask_about_rivals
from peer.agents.connections.rules import list_suspended_rules, match_rules
from peer.agents.connections.secrets import mask_files, mask_text
from peer.agents.connections.states import (
    ABSENT,
    HELD_BY_SERVICE,
    MAX_HELD_CHARS,
    MAX_JOURNAL_CHARS,
    await_call,
    compute_approval_id,
    describe_absence,
    describe_correction,
    describe_outcome,
    explain_lost_permission,
    find_withdrawal_reason,
    format_call,
    hold_again,
    mark_unknown,
    may_retry,
    may_send,
    save_call,
    settle_call,
    update_calls,
)
from peer.agents.connections.store import CALL, OPEN_STATES, CallStore, StoredCall
from peer.agents.connections.transport import (
    Call,
    NoReplyError,
    NotSentError,
    Reply,
    ToolListing,
    Transport,
)
from peer.agents.connections.uploads import MissingFileError
from peer.agents.definition.config import Connection
from peer.agents.definition.oauth import describe_login_fix
from peer.agents.definition.rules import hash_rule
from peer.agents.journal.store import READ, JournalStore
from peer.agents.turns.limits import MAX_OPEN_CALLS, has_room_for_event_call, is_event_turn
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.home.agent_facts import load_turn_origin
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line, truncate
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError

MAX_RECORDED_READS = 50  # For each attempt.
_READ_CHARS = 400
_PURPOSE_CHARS = 300
# These replies say that the service has not looked at the call, so they are no result (CALL-8).
_NOT_NOW = (HTTPStatus.UNAUTHORIZED, HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
# With this error code, Stripe keeps a call, and makes it itself once a reviewer agrees (CALL-8).
_APPROVAL_CODE = re.compile(r"\bapproval_required\b", re.IGNORECASE)
_NO_REPLY = Reply("")
_STEERED = (
    "It was NOT sent, because a new message has come, which you get after this step. Read that"
    " first, and make the call again only if it is still wanted."
)

TransportOpener = Callable[[Connection], Transport]


@dataclass
class Attempt:
    """One run of a command, a function or an engine in a turn.

    Attributes:
        turn_id: The turn.
        session: The id of the engine's conversation, if it has resumed one.
        folder: The place for the files of its replies.
        matched_ids: The changing calls whose results or states it has been given.
        repeatable_ids: Those of them whose results it may lack, because they were open or it may
            have stopped waiting. An identical call is then its retry, and gets the result once.
        has_pending_call: Whether it has been told to wait for one of them.
        read_count: The number of its calls that change nothing.
        steer: Returns whether its engine gets the messages with some ids after the present step.
    """

    turn_id: int
    session: str = ""
    folder: ReplyFolder = field(default_factory=lambda: ReplyFolder(""))
    matched_ids: set[str] = field(default_factory=set)
    repeatable_ids: set[str] = field(default_factory=set)
    has_pending_call: bool = False
    read_count: int = 0
    steer: Callable[[Collection[str]], bool] | None = None


class ConnectionClient:
    """The calls to one connection, for one thread. Its transport is opened on first use."""

    def __init__(self, agent: LocalPeer, connection: Connection, opener: TransportOpener) -> None:
        self._agent = agent
        self._connection = connection
        self._opener = opener
        self._transport: Transport | None = None

    def close(self) -> None:
        """End any server."""
        if self._transport is not None:
            self._transport.close()

    def connect(self) -> ToolListing:
        """Check the connection, and return its tools.

        Raises:
            NotSentError: It does not work. The owner has been told.
        """
        listing = self._connect()
        text = json.dumps(listing, ensure_ascii=False)
        if self._mask(text) == text:
            return listing
        return ToolListing.from_json(self._mask_values(listing))

    def _connect(self) -> ToolListing:
        try:
            self._transport = self._transport or self._opener(self._connection)
            listing = self._transport.connect()
        except NotSentError as error:
            raise self._report(error) from None
        if listing.tools:
            self._clear_problem(has_replied=False)
        return select_tools(self._connection, listing)

    def make_call(self, call: Call, attempt: Attempt, purpose: str = "") -> CallResult:
        """Make, replay or hold a turn's call. The caller adds the result's id to the attempt.

        Args:
            call: The call.
            attempt: The run that makes it.
            purpose: The agent's reason, which the owner sees if the call is held.

        Raises:
            UsageError: The call is invalid, or the turn has ended.
            NotFoundError: The server has no such tool.
            HumanNeededError: The agent is paused or halted.
        """
        agent = self._agent
        call = self._normalize(call)
        with agent.home.transaction(durable=False):
            turn = self._require_turn(attempt)
            is_read = is_declared_read(self._connection, call)
            earlier = None if is_read else self._replay(call, turn, attempt)
            earlier = earlier or (None if is_read else _refuse_duplicate(agent, call, turn))
        if earlier is not None:
            stored = agent.home[CallStore].find(earlier.id) if earlier.state == "done" else None
            return attempt.folder.deliver(earlier, load_reply(agent, stored)) if stored else earlier
        try:
            listing = self._connect()
            if self._is_read_only_tool(call, listing) or is_read:
                return self._read(call, attempt)
        except (NotSentError, NoReplyError) as error:
            return CallResult("failed", str(error))
        absence = describe_absence(read_orders(agent))
        gap = "\n".join(filter(None, [self._fetch_input(call, turn.request_id), absence]))
        unread = list_unread_for_call(agent, call, self._require_turn(attempt))
        if unread and attempt.steer and attempt.steer([cause.subject for cause in unread]):
            return CallResult("refused", _STEERED)
        with agent.home.transaction():
            stored = self._store_call(call, attempt, one_line(purpose, _PURPOSE_CHARS), gap)
        reply = _NO_REPLY
        if stored.state == "sending":
            stored, reply = self._send_stored(stored)
        announce_calls(agent)
        ask_about_rivals(agent)
        return attempt.folder.deliver(_build_result(self._agent, stored, attempt), reply)

    def _fetch_input(self, call: Call, request_id: str) -> str:
        """Store a request's newest input, and return why some may be missing, or ""."""
        gap = fetch_from_mailboxes(self._agent, request_id, self._opener)
        return fetch_from_requester(self._agent, request_id) or gap

    def _normalize(self, call: Call) -> Call:
        return normalize_call(self._connection, call)

    def _match_rules(self, call: Call, turn: TurnRecord, *, as_unused: bool = False) -> Verdict:
        return match_rules(self._agent, self._connection, call, as_unused=as_unused)

    def _read(self, call: Call, attempt: Attempt) -> CallResult:
        """Make a call that changes nothing, and record it for the trace without its reply."""
        try:
            reply = self._send(call, "")
            result = CallResult("done", reply.text, status=reply.status, is_error=reply.is_error)
            result = attempt.folder.deliver(result, reply)
        except (NotSentError, NoReplyError) as error:
            result = CallResult("failed", str(error))
        attempt.read_count += 1
        if attempt.read_count <= MAX_RECORDED_READS + 1:
            text = truncate(self._mask(format_call(call)), _READ_CHARS)
            state = "failed" if result.is_error else result.state
            if attempt.read_count > MAX_RECORDED_READS:
                text, state = "further reads, which are not recorded", "done"
            with self._agent.home.transaction(durable=False):
                self._agent.home[JournalStore].add_entry(
                    attempt.turn_id, READ, text=text, result=state
                )
        return result

    def send_approved(self, call_id: str) -> None:
        """Send an approved call, unless it is deferred or obsolete. Requires `SENDER_LOCK`."""
        agent = self._agent
        problem = ""
        try:
            self._connect()
        except NotSentError as error:
            problem = str(error)
        returned_at = read_orders(agent)
        call = agent.home[CallStore].find(call_id)
        gap = self._fetch_input(call.call, find_request_id(agent, call)) if call else ""
        # An outage delays an automatic attempt, but not a call that was approved in spite of it.
        if call and ((gap and call.is_unasked) or ((gap or returned_at) and call.is_retrying)):
            return
        with agent.home.transaction():
            call = agent.home[CallStore].find(call_id)
            if call is None or call.state != "approved" or not may_send(agent):
                return
            if call.connection_digest != hash_connection(self._connection):
                return
            if find_withdrawal_reason(agent, call):
                return
            if call.is_retrying and not may_retry(agent, call):
                return
            if reason := explain_lost_permission(agent, call):
                if call.is_in_doubt:
                    mark_unknown(agent, call, f"it had no result, and {reason}")
                else:
                    hold_again(agent, call, f"it was NOT sent, because {reason}")
                return
            has_shown = describe_absence(returned_at) in call.reason and not call.is_unasked
            if returned_at and not has_shown:
                _hold_after_absence(agent, call, returned_at)
                return
            if not call.is_unasked:
                call = call._replace(approved_until=agent.clock.wall_ms() + DAY_MS)
            if problem:
                self._record_not_sent(call, problem)
                return
            call = call._replace(sent_at=call.sent_at or agent.clock.wall_ms(), reply="", status=0)
            call = save_call(agent, call._replace(state="sending", send_count=call.send_count + 1))
        self._send_stored(call)

    def _is_read_only_tool(self, call: Call, listing: ToolListing) -> bool:
        """Return whether a tool is both marked as read-only and allowed without a limit."""
        tools = {tool.name: tool for tool in listing.tools}
        if not (tools or listing.problems):
            return False
        if call.method not in tools:
            remedy = f"use {', '.join(tools)}" if tools else "tell your owner"
            raise NotFoundError(
                f"{call.connection} has no tool {call.method[:80]}", self._mask(remedy)
            )
        suspended = list_suspended_rules(self._agent.home, self._connection)
        return tools[call.method].is_read_only and any(
            isinstance(rule, str) and covers_target(rule, call) and rule not in suspended
            for rule in self._connection.allow
        )

    def _require_turn(self, attempt: Attempt) -> TurnRecord:
        agent = self._agent
        turn = agent.home[TurnStore].get_running_turn()
        if (
            turn is None
            or turn.id != attempt.turn_id
            or agent.home[TurnStore].is_cancelled(turn.id)
        ):
            raise UsageError("the turn has ended, so nothing more can be done in it")
        if not may_send(agent):
            raise HumanNeededError(f"{agent.name} is paused or halted, so the call was not made")
        current = find_connection(agent, self._connection.name)
        if current is None or hash_connection(current) != hash_connection(self._connection):
            raise UsageError(
                f"the owner has changed {self._connection.name}, so the call was not made",
                "make it in a later turn",
            )
        self._connection = current  # A rule that was revoked allows nothing from now on.
        return turn

    def _replay(self, call: Call, turn: TurnRecord, attempt: Attempt) -> CallResult | None:
        """Return the state or the result of an identical call, or None if this one is new."""
        agent = self._agent
        store = agent.home[CallStore]
        update_calls(agent)
        identical = [
            stored
            for stored in store.list_in_journal(turn.journal_id)
            if stored.is_identical(call) and self._may_replay(stored, turn, attempt)
        ]
        if not identical:
            return None
        # A loop that made the same call three times gets the results in their order.
        unmatched = [stored for stored in identical if stored.id not in attempt.matched_ids]
        stored = min(unmatched or identical, key=lambda entry: entry.entry_id)
        attempt.repeatable_ids.discard(stored.id)
        agent.home[JournalStore].mark_replayed(stored.entry_id, turn.id)
        if stored.state in OPEN_STATES:
            await_call(agent, stored, turn.id)
        else:
            store.save(stored._replace(turn_id=turn.id))
            settle_call(agent, stored)
        return _build_result(self._agent, stored, attempt)._replace(is_replayed=True)

    def _may_replay(self, stored: StoredCall, turn: TurnRecord, attempt: Attempt) -> bool:
        if stored.state in (*OPEN_STATES, "denied") or stored.is_in_doubt:
            return True
        if stored.state == "withdrawn":  # A function that runs again must not bring it back.
            return stored.connection_digest == hash_connection(self._connection)
        if stored.state != "done" or stored.id in attempt.matched_ids - attempt.repeatable_ids:
            return False
        # Another part of a split batch, which has succeeded, keeps its calls for itself.
        return turn.is_continuation or stored.is_approved or not self._has_finished(stored)

    def _has_finished(self, stored: StoredCall) -> bool:
        """Return whether the last turn that had a call ran to its end, and will not run again."""
        turn = self._agent.home[TurnStore].find_turn(stored.turn_id)
        return turn is not None and turn.outcome == "done" and not turn.is_suspended

    def _is_known(self, attempt: Attempt, stored: StoredCall) -> bool:
        """Return whether an attempt has matched a call, remembers it, or has no need to."""
        is_remembered = bool(attempt.session) and stored.session == attempt.session
        return stored.id in attempt.matched_ids or is_remembered or self._has_finished(stored)

    def _store_call(self, call: Call, attempt: Attempt, purpose: str, gap: str) -> StoredCall:
        """Record a new call as `held` or as `sending`. `gap` is the result of `_fetch_input`."""
        agent = self._agent
        turn = self._require_turn(attempt)
        if not is_selected(self._connection, call.method):  # The owner has just changed that.
            raise NotFoundError(f"{call.connection} has no tool {call.method[:80]}")
        new = StoredCall(
            canonical.encode_base32(agent.entropy.random_bytes(16)),
            turn.journal_id,
            0,
            **call._asdict(),
            connection_digest=hash_connection(self._connection),
            turn_id=turn.id,
            state="sending",
            send_count=1,
            idempotency_key=derive_idempotency_key(agent, call, turn),
            sent_at=agent.clock.wall_ms(),
            purpose=purpose,
        )
        may_be_corrected = gap or list_unread_for_call(agent, call, turn)
        approved = None if may_be_corrected else _take_unused_approval(agent, new, turn)
        new = approved or self._apply_rules(new, turn, attempt, gap)
        text = truncate(format_call(new.call), MAX_JOURNAL_CHARS)
        entry_id = agent.home[JournalStore].add_entry(turn.id, CALL, text=text)
        return save_call(agent, new._replace(entry_id=entry_id))

    def _apply_rules(
        self, new: StoredCall, turn: TurnRecord, attempt: Attempt, gap: str
    ) -> StoredCall:
        """Return a new call with the rule that lets it pass, or else as a held one."""
        agent, call = self._agent, new.call
        store = agent.home[CallStore]
        doubt = explain_doubt(agent, new, turn, partial(self._is_known, attempt)) or gap
        verdict = self._match_rules(call, turn)
        if verdict.rule is not None and not doubt:
            return new._replace(rule_hash=hash_rule(verdict.rule))
        if len(format_call(call)) > MAX_HELD_CHARS:
            raise UsageError(
                f"the call needs approval, but has over {MAX_HELD_CHARS:,} characters",
                "make it shorter, or tell your owner",
            )
        parse_readable_fields(self._connection, call)
        count = len(store.list_open())
        if count >= MAX_OPEN_CALLS or (
            is_event_turn(agent, turn) and not has_room_for_event_call(agent, turn)
        ):
            raise UsageError(
                f"the call needs approval, but {count} already wait for that",
                "end your turn, and make it when they are decided",
            )
        if self._match_rules(call, turn, as_unused=True).rule is not None:
            record_held_rule(agent.home)
        held = new._replace(
            state="held",
            reason=doubt,
            rule_hash=hash_rule(verdict.rule) if verdict.rule and doubt.startswith(ABSENT) else "",
            exceeded_limit=verdict.reason,
            send_count=0,
            sent_at=0,
            identical_id=store.find_identical_id(call, turn.journal_id),
        )
        # The agent can then name the call to its owner by the ID that `peer approve` takes.
        approval_id = compute_approval_id(agent.name, held)
        return held._replace(id=approval_id + held.id[len(approval_id) :])

    def _send_stored(self, call: StoredCall) -> tuple[StoredCall, Reply]:
        """Send a call that is committed as `sending`. Return its outcome, and the reply."""
        agent = self._agent
        reply: Reply | SomaError
        try:
            reply = self._send(call.call, call.idempotency_key or call.id)
        except (NotSentError, NoReplyError) as error:
            reply = error
        parts = keep_reply(agent, reply) if isinstance(reply, Reply) else ""
        with agent.home.transaction():
            current = agent.home[CallStore].find(call.id) or call
            current = current._replace(send_count=call.send_count, reply_parts=parts)
            stored = self._record_reply(current, reply)
        return stored, reply if isinstance(reply, Reply) else _NO_REPLY

    def _record_reply(self, call: StoredCall, reply: Reply | SomaError) -> StoredCall:
        """Store the state that a reply, or its absence, gives to a call (CALL-4, CALL-8)."""
        unsent = call._replace(send_count=call.send_count - 1)
        if isinstance(reply, NotSentError):
            return self._record_not_sent(unsent, str(reply))
        if isinstance(reply, SomaError):
            return mark_unknown(self._agent, call, reply.problem)
        call = call._replace(reply=reply.text, status=reply.status)
        code = f"HTTP {reply.status}" if reply.status else "an error"
        is_unfinished = reply.is_error or reply.status == HTTPStatus.ACCEPTED
        if is_unfinished and _APPROVAL_CODE.search(reply.text):
            # Without `sent_at` it is not retried, which could leave a second one with the reviewer.
            return mark_unknown(self._agent, call._replace(sent_at=0), HELD_BY_SERVICE)
        if reply.status in _NOT_NOW:
            unsent = call._replace(send_count=unsent.send_count)
            return self._record_not_sent(unsent, f"the server turned it away for now ({code})")
        if reply.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            return mark_unknown(self._agent, call, f"the server failed with {code}")
        if reply.is_error and unsent.is_in_doubt:  # The first time may be the reason for the error.
            return mark_unknown(self._agent, call, f"the server answered its repeat with {code}")
        done = call._replace(state="done", reason="", is_error=reply.is_error)
        return save_call(self._agent, done)

    def _record_not_sent(self, call: StoredCall, problem: str) -> StoredCall:
        if call.is_in_doubt:  # The repeat has failed, which says nothing about the first time.
            again = call._replace(send_count=call.send_count + 1)  # This makes a new approval.
            return mark_unknown(self._agent, again, f"it could not be sent again: {problem}")
        return save_call(self._agent, call._replace(state="failed", reason=problem))

    def _send(self, call: Call, idempotency_key: str) -> Reply:
        assert self._transport is not None
        name = self._connection.name
        try:
            reply = self._transport.send(call, idempotency_key)
        except MissingFileError:
            raise
        except NotSentError as error:
            raise self._report(error) from None
        except NoReplyError as error:
            raise NoReplyError(self._mask(error.problem)) from None
        if reply.status == HTTPStatus.UNAUTHORIZED:
            remedy = f"replace its secret with `peer agent secret {self._agent.name} KEY`"
            if self._connection.oauth:
                remedy = f"check its scopes, and {describe_login_fix(self._agent.name, name)}"
            self._report(SomaError("the server rejects its credentials (HTTP 401)", remedy))
        else:
            self._clear_problem(has_replied=True)
        return mask_files(self._agent, reply._replace(text=self._mask(reply.text)))

    def _report(self, error: SomaError) -> NotSentError:
        """Tell the owner about a problem, and return the error for the agent."""
        name = self._connection.name
        masked = SomaError(self._mask(error.problem), self._mask(error.remedy))
        is_reported = report_problem(self._agent, self._get_problem_name(), masked)
        advice = "Your owner has been told" if is_reported else "Tell your owner"
        return NotSentError(
            f"{name} does not work: {masked}. {advice}. A repair does not wake you, so say what"
            " is left to do"
        )

    def _get_problem_name(self) -> str:
        return self._connection.name

    def _clear_problem(self, *, has_replied: bool) -> None:
        """Record that the service has listed its tools, or else has replied to a call."""
        clear_problem(self._agent, self._connection.name)

    def _mask(self, text: str) -> str:
        return mask_text(self._agent, text)

    def _mask_values(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {self._mask(key): self._mask_values(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return list(map(self._mask_values, value))
        return self._mask(value) if isinstance(value, str) else value


def derive_idempotency_key(agent: LocalPeer, call: Call, turn: TurnRecord) -> str:
    """Return the `Idempotency-Key` of a turn's new call, which no restore or move changes (CALL-9).

    It is the hash of the agent's name, the input that began the journal, the call, and the number
    of identical calls that the journal has sent before.
    """
    turns = agent.home[TurnStore].list_journal_turns(turn.journal_id)
    first: dict[str, str] = next((row for each in turns for row in json.loads(each.causes)), {})
    earlier = agent.home[CallStore].list_in_journal(turn.journal_id)
    count = sum(stored.is_identical(call) and stored.send_count > 0 for stored in earlier)
    text = json.dumps([agent.name, first.get("kind"), first.get("id"), *call, count])
    return canonical.encode_base32(sha256(text.encode()).digest()[:16])


def _hold_after_absence(agent: LocalPeer, call: StoredCall, returned_at: int) -> None:
    """Stop a call that a rule, or an approval from before its machine's absence, has permitted."""
    waiting = call._replace(state="unknown" if call.is_in_doubt else "held", sent_at=0)
    reason = describe_absence(returned_at)
    save_call(agent, waiting._replace(reason=reason, is_approved=False, is_announced=False))


def _take_unused_approval(agent: LocalPeer, new: StoredCall, turn: TurnRecord) -> StoredCall | None:
    """Return a new call with the unused approval of its request's identical one (CALL-8)."""
    store = agent.home[CallStore]
    for failed in store.list_unused_approvals(agent.clock.wall_ms()):
        if not failed.is_identical(new.call) or failed.connection_digest != new.connection_digest:
            continue
        if find_request_id(agent, failed) != turn.request_id:
            continue
        store.save(failed._replace(approved_until=0))
        return new._replace(
            path=failed.path,
            data=failed.data,
            original_path=failed.original_path,
            original_data=failed.original_data,
            corrected_fields=failed.corrected_fields,
            approved_until=failed.approved_until,
            decided_by=failed.decided_by,
        )
    return None


def _refuse_duplicate(agent: LocalPeer, call: Call, turn: TurnRecord) -> CallResult | None:
    """Return the refusal of a call that is open for the same work already, or None (CALL-10)."""
    store = agent.home[CallStore]
    identical = [stored for stored in store.list_open() if stored.is_identical(call)]
    related = store.list_of_other_inputs(turn.request_id, turn.journal_id) if identical else []
    for other in identical:
        if other in related or store.is_same_slot_work(turn.journal_id, other.journal_id):
            origin = "input of this request" if other in related else "run of this routine"
            state = "has an unknown outcome" if other.is_in_doubt else "is still waiting"
            return CallResult(
                "refused",
                f"It was not made, because the identical call {other.id[:8]} of an earlier {origin}"
                f" {state}. Leave it to that one, and do not make it in other words.",
            )
    return None


def _build_result(agent: LocalPeer, call: StoredCall, attempt: Attempt) -> CallResult:
    if load_turn_origin(agent.home).is_confined:  # A rule's values may come from another request.
        call = call._replace(exceeded_limit="")
    if call.state in OPEN_STATES:  # It may be sent before the attempt asks again.
        attempt.repeatable_ids.add(call.id)
    return CallResult(
        call.state,
        call.reply if call.state == "done" else describe_outcome(call),
        call.id,
        call.status,
        bool(call.is_error),
        correction=describe_correction(call),
    )
