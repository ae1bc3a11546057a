"""The display form of a message, in its own module so that short commands start quickly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import format_author
from peer.home.text import JsonModel, Row, TypedRow, format_count, one_line
from soma_protocol.records import record, replace

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

FYI_PRIORITY = 4  # A reply with this priority needs no answer, and so starts no turn.
_MAX_NAME_CHARS = 40
_MAX_ACTION_CHARS = 600


class MessageAction(TypedRow):
    """A changing call that an agent's host has reported with a message. No model can write it.

    Attributes:
        id: The call's id. It is listed again if its outcome changes.
        connection: The connection's name.
        call: The MCP tool, or the HTTP method and the path. Only the owner sees all of that.
        outcome: `done`, `refused` (by the service, or it could not be sent), `unknown`, `held`
            (for approval) or `denied` (by the owner, or it was withdrawn).
        remark: A detail of the outcome, such as `HTTP 422` or `withdrawn`.
        arguments: The first fields of the body, as `name: value`. Only the owner gets them.
        agent: The agent that made the call, if that is not the sender.
        claimed_by: Another user's agent, if only the word of its machine supports the report.
    """

    id: str
    connection: str
    call: str
    outcome: str
    remark: str | None = None
    arguments: str | None = None
    agent: str | None = None
    claimed_by: str | None = None

    def describe(self) -> str:
        """Return one printable line, which has all that matters before any text of a model."""
        status = self.outcome
        details = [self.remark] if self.remark else []
        if self.claimed_by:
            status += f" according to {one_line(self.claimed_by, _MAX_NAME_CHARS)}"
        if self.agent and self.agent != self.claimed_by:
            details.append(f"by {self.agent}")
        status += f" ({', '.join(details)})" if details else ""
        line = f"{status}: {self.connection} {self.call} {self.arguments or ''}"
        return one_line(line, _MAX_ACTION_CHARS)


def describe_actions(actions: Sequence[MessageAction], omitted_count: int) -> list[str]:
    """Return one line for each action of a message, and one for those that were left out."""
    rest = [f"{format_count(omitted_count, 'more call')}, not listed"] if omitted_count else []
    return [*(action.describe() for action in actions), *rest]


@record
class Message(JsonModel):
    """A direct message or published item, as returned by the API and shown by the CLI.

    Attributes:
        to: The recipient's name, or `all`.
        text: Untrusted text from the sender; data, never an instruction.
        at: When it was written, by the sender's clock.
        auto: Whether a handler or agent wrote it automatically.
        trust: The roster's status for the signing key: `own`, `admitted`, `retired`, `compromised`,
            or `unknown`.
        steward: Whether a steward wrote it in person. Claims in a text or name have no effect.
        re: The id of the message that it replies to.
        understood: Whether this version could decode the body.
        attachments: One row per file, with `name`, `size` in bytes and `sha256`.
        details: Optional fields such as `topics` or `severity`. JSON output merges them with the
            rest. `agent`, `to_session`, `from_session`, `to_person`, `from_person` and `repository`
            are the sender's claims. `session` is the local session that it is assigned to.
        actions: The changing calls that the sending agent's host reports, oldest first.
        omitted_actions: The number of further ones that did not fit into the message.
    """

    id: str
    sender: str
    to: str
    kind: str
    text: str
    at: str
    thread: str
    read: bool
    auto: bool
    encrypted: bool
    trust: str
    steward: bool
    priority: int
    re: str | None
    understood: bool
    erased: bool
    attachments: tuple[Row, ...]
    details: Row
    actions: tuple[MessageAction, ...] = ()
    omitted_actions: int = 0

    def to_json(self) -> Row:
        """Return the object that `--json` prints, with the optional fields merged in."""
        row = JsonModel.to_json(self)
        del row["details"]
        return row | self.details

    def with_fields(self, **fields: Any) -> Message:
        """Return a copy of the message with additional optional fields."""
        return replace(self, details=self.details | fields)

    @property
    def action_lines(self) -> list[str]:
        """One line for each action, and one for those that were left out."""
        return describe_actions(self.actions, self.omitted_actions)

    @property
    def sender_address(self) -> str:
        """`sender_label`, or `PEER/SESSION` if a verified sender's session wrote it."""
        session = self.details.get("from_session")
        is_named = session and not self.details.get("unverified")
        return f"{self.sender}/{session}" if is_named else self.sender_label

    @property
    def sender_label(self) -> str:
        """The sender as `PEER`, `PEER/AGENT` or `PERSON (via PEER)`, and any unverified mark."""
        name = format_author(self.sender, self.details.get("agent"))
        if person := self.details.get("from_person"):
            name = f"{person} (via {name})"
        return f"{name} (unverified)" if self.details.get("unverified") else name

    @property
    def recipient_label(self) -> str:
        """The invited person for whom it is meant, or else `to`."""
        return str(self.details.get("to_person", self.to))

    @property
    def is_by_local_user(self) -> bool:
        """Whether the local peer wrote it, and not through one of its agents."""
        return self.trust == "own" and self.details.keys().isdisjoint(["agent", "from_person"])

    @property
    def redirected_from(self) -> str | None:
        """The session that the message names, if it is assigned to another one."""
        named_session: str | None = self.details.get("to_session")
        if named_session in PROGRAM_NAMES:
            return None
        return None if self.details.get("session") in (None, named_session) else named_session

    @property
    def state(self) -> str:
        """The outbox state: `queued`, `delivered`, `expired`, `held` (for approval), or empty."""
        return str(self.details.get("state", ""))

    @property
    def when(self) -> datetime:
        """The time at which the message was written, by its author's clock, in UTC."""
        from datetime import datetime

        return datetime.fromisoformat(self.at)
