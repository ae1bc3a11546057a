"""Add the rules of mail to the steps of a call (MAIL-5..7, MAIL-10, MAIL-13, MAIL-14).

Just before a mail leaves, its thread is polled, and newer mail holds it again. If a server is down
or rejects the login, the mail stays approved, as in the outbox of a mail program. So it does if the
SMTP server refuses it for now, but only for a day.
"""

from __future__ import annotations

import json
from typing import cast

from peer.agents.connections.approvals import clear_problem
from peer.agents.connections.calls import Attempt, ConnectionClient
from peer.agents.connections.fetching import fetch_from_requester
from peer.agents.connections.kept_servers import find_request_id
from peer.agents.connections.mail.holds import (
    address_call,
    describe_unseen_mails,
    explain_hold,
    explain_redirection,
    list_unseen_mails,
    list_written_addresses,
)
from peer.agents.connections.mail.threads import remove_subaddress
from peer.agents.connections.mailbox.answers import end_answered_work, is_answered, withdraw_reply
from peer.agents.connections.mailbox.login import LoginRejectedError
from peer.agents.connections.mailbox.polling import clear_mail_problem
from peer.agents.connections.mailbox.smtp import MailDeferredError
from peer.agents.connections.mailbox.transport import MailTransport
from peer.agents.connections.matching import Verdict
from peer.agents.connections.states import (
    MAX_OUTBOX_DELAY_MS,
    MAX_RETRY_DELAY_MS,
    defer_mail,
    explain_lost_permission,
    hold_again,
    mark_unknown,
    queue_mail,
    save_call,
)
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.connections.transport import Call, LoginRequiredError, NotSentError, Reply
from peer.agents.definition.config import SENDING_TOOLS
from peer.agents.turns.store import TurnRecord
from peer.home.agent_facts import load_turn_origin
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError

QUIET_DEFERRAL_MS = HOUR_MS  # The owner gets no message about a shorter one, such as greylisting.
_DEFERRAL_REMEDY = "the mail is tried for a day, and then you are asked about it"


class MailboxClient(ConnectionClient):
    """The calls to a mailbox. Each of its two servers has its own problem, reported once."""

    _uses_smtp = False
    _outage: SomaError | None = None  # The failure of a server during the present mail's attempt.

    def _normalize(self, call: Call) -> Call:
        return address_call(self._agent, self._connection, super()._normalize(call))

    def _fetch_input(self, call: Call, request_id: str) -> str:
        if (
            call.method in SENDING_TOOLS
        ):  # `_check_thread` polls, and lets the mail wait if it fails.
            return fetch_from_requester(self._agent, request_id)
        return super()._fetch_input(call, request_id)

    def _apply_rules(
        self, new: StoredCall, turn: TurnRecord, attempt: Attempt, gap: str
    ) -> StoredCall:
        if is_answered(self._agent, new):
            return withdraw_reply(new)
        return super()._apply_rules(new, turn, attempt, gap)

    def _match_rules(self, call: Call, turn: TurnRecord, *, as_unused: bool = False) -> Verdict:
        verdict = super()._match_rules(call, turn, as_unused=as_unused)
        if verdict.rule is None:
            return verdict
        reason = explain_hold(self._agent, self._connection, call, turn.request_id)
        origin = load_turn_origin(self._agent.home)
        if call.method in SENDING_TOOLS and origin.is_outsiders and not origin.is_confined:
            reason = reason or "no rule covers it, because its turn may have seen other requests"
        return Verdict(None, reason) if reason else verdict

    def _send_stored(self, call: StoredCall) -> tuple[StoredCall, Reply]:
        if call.method not in SENDING_TOOLS:
            return super()._send_stored(call)
        self._outage = None
        try:
            if unsent := self._check_thread(call):
                return unsent, Reply("")
            self._uses_smtp = True
            call, reply = super()._send_stored(call)
            if call.is_deferred and self._agent.clock.wall_ms() - call.sent_at >= QUIET_DEFERRAL_MS:
                super()._report(SomaError(call.reason, _DEFERRAL_REMEDY))
            return call, reply
        finally:
            self._uses_smtp = False

    def _check_thread(self, call: StoredCall) -> StoredCall | None:
        """Return a call in its new state if it must not be sent now, or else None."""
        agent = self._agent
        request_id = find_request_id(agent, call)
        try:
            cast(MailTransport, self._transport).refresh_threads(call.call, request_id)
            other_address = self._explain_other_address(call, request_id) if call.is_unasked else ""
        except NotSentError as error:
            reported = self._report(error)
            with agent.home.transaction():
                return self._record_reply(agent.home[CallStore].find(call.id) or call, reported)
        with agent.home.transaction():
            if call.send_count == 1 and is_answered(agent, call):
                withdrawn = save_call(agent, withdraw_reply(call))
                end_answered_work(agent, self._connection)
                return withdrawn
            if not (mails := list_unseen_mails(agent, call)):
                # The poll may have found other mail of the request, and the owner may have removed
                # a form while this one waited for its server.
                if call.is_unasked and (
                    reason := explain_lost_permission(agent, call)
                    or explain_redirection(agent, self._connection, call.call, request_id)
                    or other_address
                ):
                    return hold_again(agent, call, f"it was NOT sent, because {reason}")
                return None
            reason = describe_unseen_mails(mails)
            call = call._replace(shown_until=max(mail.stored_at for mail in mails))
            if call.send_count > 1:  # The new mail may be the answer to its first sending.
                return mark_unknown(agent, call, reason.replace("NOT sent", "not sent again"))
            return hold_again(agent, call, reason)

    def _explain_other_address(self, call: StoredCall, request_id: str) -> str:
        """Return a clause if a mail answers one to an address of the owner that is no alias."""
        connection, own = self._connection, self._connection.addresses
        written = list_written_addresses(self._agent, connection, json.loads(call.data), request_id)
        others = [each for each in written if {each, remove_subaddress(each)}.isdisjoint(own)]
        address = cast(MailTransport, self._transport).find_owners_address(others)
        return address and (
            f"it would leave from {self._connection.address}, but answers a mail to your address"
            f" {address}; to answer from that one, add it to the mailbox's `aliases`"
        )

    def _record_not_sent(self, call: StoredCall, problem: str) -> StoredCall:
        if self._outage is None or call.method not in SENDING_TOOLS or call.is_in_doubt:
            return super()._record_not_sent(call, problem)
        if isinstance(self._outage, MailDeferredError):
            return defer_mail(self._agent, call, self._mask(self._outage.problem))
        # A server may lock an account after many wrong passwords.
        needs_owner = isinstance(self._outage, LoginRejectedError | LoginRequiredError)
        delay_ms = MAX_OUTBOX_DELAY_MS if needs_owner else MAX_RETRY_DELAY_MS // 2
        return queue_mail(self._agent, call, self._mask(self._outage.problem), delay_ms)

    def _report(self, error: SomaError) -> NotSentError:
        self._outage = error
        if isinstance(error, MailDeferredError):
            return NotSentError(self._mask(error.problem))
        return super()._report(error)

    def _get_problem_name(self) -> str:
        return self._connection.name + "/smtp" * self._uses_smtp

    def _clear_problem(self, *, has_replied: bool) -> None:
        calls = self._agent.home[CallStore].list_open()
        if self._uses_smtp and not any(call.is_deferred for call in calls):
            clear_problem(self._agent, self._get_problem_name())
        if has_replied:
            clear_mail_problem(self._agent, self._connection)
