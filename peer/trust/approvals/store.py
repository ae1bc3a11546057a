"""Store the approvals, the decisions, and the digests that the user was shown."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import field
from typing import Any, Literal

from peer.home.storage.database import Store
from peer.home.text import JsonModel, Row
from soma_protocol.records import record

_COLUMNS = (
    "id, kind, subject, digest, summary, text, decider, state, reason, at, is_lasting, details"
)


@record(kw_only=True)
class DecisionOptions:
    """A user's choices about the fields of an approval.

    Attributes:
        corrections: The new text of each field that is corrected, by its name.
        max_fields: The fields for which the new rule allows numbers up to a limit, each as
            `FIELD=LIMIT`, or as `FIELD` if the call's value is the limit.
        any_fields: The fields for which the new rule allows any value.
    """

    corrections: Mapping[str, str] = field(default_factory=dict)
    max_fields: tuple[str, ...] = ()
    any_fields: tuple[str, ...] = ()


NO_OPTIONS = DecisionOptions()


@record
class Approval(JsonModel):
    """Something that a person must decide, with its outcome.

    Attributes:
        id: The argument of `peer approve`, which is derived from the content. A steward's approval
            has the whole ID of its item, of which `format_id` shows the start.
        kind: The name of its `ApprovalKind`.
        subject: The thing that waits. It stays the same when its content changes.
        digest: The hash of the content, to which alone a decision applies.
        summary: One generated line. Only that of a call or a rule has remote text: its target.
        text: The content that is shown. It is untrusted.
        decider: The person who may decide: this peer's `user`, or a `steward` with a signature.
        state: `open`, `approved`, `denied` or `withdrawn`. A steward's approval can also be
            `expired`, `forbidden` by a newer charter, or `invalid`. A stored digest about which
            no person has decided is `shown`. A copy of another machine's approval is `decided`
            while the decision travels there.
        reason: The reason for that state.
        at: The time at which it was asked for.
        details: Further JSON values of its kind. `lasting` is a phrase that says what an approval
            for good would cover. Without it, an approval holds only once. `open_fields` names the
            fields of a call that its rule never limits.
        is_lasting: Whether the user has approved it for good. A denial that revokes such an
            approval has it too.
        sender: The peer that asks. This and the following attributes are not stored.
        agent: The name of the agent that waits for the decision, or "".
        request: The ID of that agent's request that waits for it, or "".
        request_title: The start of that request's first message, after that of the latest if the
            call follows one, or "". It is untrusted.
        requester: The name of the peer that made that request, or wrote that latest message, or "".
        purpose: The agent's own reason for asking, or "". It is untrusted.
        fields: The decoded JSON value of each field of a call, by its name. They are untrusted.
        is_correctable: Whether the user may change the fields.
        approvers: The names of the people who may decide it once, besides the owner.
        decided_by: The name of the approver who decides it, or "" for the owner.
        needs_terminal: Whether a chat can only deny it.
        notes: Further lines to show with it.
        obstacle: The reason why it can only be denied, or "".
        message_id: The ID of the message with which a steward's mailbox was asked, if any.
        signed: A description of the steward who decided, if any.
    """

    id: str
    kind: str
    subject: str
    digest: str
    summary: str = ""
    text: str = ""
    decider: Literal["user", "steward"] = "user"
    state: str = "open"
    reason: str = ""
    at: str = ""
    details: Row = field(default_factory=dict)
    is_lasting: bool = False
    sender: str = ""
    agent: str = ""
    notes: tuple[str, ...] = ()
    obstacle: str = ""
    message_id: str | None = None
    signed: str | None = None
    request: str = ""
    request_title: str = ""
    requester: str = ""
    purpose: str = ""
    fields: Row = field(default_factory=dict)
    is_correctable: bool = False
    approvers: tuple[str, ...] = ()
    decided_by: str = ""
    needs_terminal: bool = False


def _decode_row(*row: Any) -> Approval:
    *values, is_lasting, details = row
    values += [json.loads(details), bool(is_lasting)]
    return Approval(*values)


class ApprovalStore(Store):
    """The table `approval`. Lists begin with the oldest row, and writes require a transaction."""

    def save(self, approval: Approval) -> None:
        """Store an approval, replacing the one with the same kind, subject and digest."""
        *values, _ = (getattr(approval, name) for name in _COLUMNS.split(", "))
        self._db.write(
            f"INSERT OR REPLACE INTO approval ({_COLUMNS})"
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            *values,
            json.dumps(approval.details),
        )

    def close(self, id: str, state: str, reason: str = "") -> None:
        """Change the state of the approval with an ID, if there is one."""
        self._db.write("UPDATE approval SET state = ?, reason = ? WHERE id = ?", state, reason, id)

    def delete(self, **values: str) -> None:
        """Delete the rows whose columns have these values."""
        self._db.write(f"DELETE FROM approval WHERE {_match(values)}", *values.values())

    def select(self, **values: str) -> list[Approval]:
        """Return the rows whose columns have these values."""
        return self._read(_match(values), *values.values(), is_cached="state" in values)

    def list_open(self, decider: str = "steward") -> list[Approval]:
        """Return the approvals that wait for a steward, or for the user."""
        return [approval for approval in self.select(state="open") if approval.decider == decider]

    def list_unsent(self) -> list[Approval]:
        """Return the given approvals whose items are not in a page yet."""
        return self._read(
            "state = 'approved' AND EXISTS"
            " (SELECT 1 FROM item WHERE item.id = approval.id AND item.state = 'waiting')"
        )

    def list_unreported(self) -> list[Approval]:
        """Return the closed approvals that a steward's mailbox still shows as open."""
        return self._read(
            "state IN ('withdrawn', 'forbidden') AND json_array_length(details, '$.mailboxes')"
        )

    def _read(self, condition: str, *values: str, is_cached: bool = True) -> list[Approval]:
        read = self._db.read_cached if is_cached else self._db.read
        rows = read(
            f"SELECT {_COLUMNS} FROM approval WHERE {condition} ORDER BY at, rowid", *values
        )
        return [_decode_row(*row) for row in rows]


def _match(values: dict[str, str]) -> str:
    return " AND ".join(f"{column} = ?" for column in values)
