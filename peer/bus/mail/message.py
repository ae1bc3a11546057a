"""The display form of a message, in its own module so that short commands start quickly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import format_author
from peer.home.text import JsonModel, Row
from soma_protocol.records import record, replace

if TYPE_CHECKING:
    from datetime import datetime

FYI_PRIORITY = 4  # A reply with this priority needs no answer, and so starts no turn.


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
            rest. `agent`, `to_session`, `from_session` and `repository` are the sender's claims,
            and `session` is the local session that the message is assigned to.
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

    def to_json(self) -> Row:
        """Return the object that `--json` prints, with the optional fields merged in."""
        row = JsonModel.to_json(self)
        del row["details"]
        return row | self.details

    def with_fields(self, **fields: Any) -> Message:
        """Return a copy of the message with additional optional fields."""
        return replace(self, details=self.details | fields)

    @property
    def sender_address(self) -> str:
        """`sender_label`, or `PEER/SESSION` if a verified sender's session wrote it."""
        session = self.details.get("from_session")
        is_named = session and not self.details.get("unverified")
        return f"{self.sender}/{session}" if is_named else self.sender_label

    @property
    def sender_label(self) -> str:
        """The sender as `PEER` or `PEER/AGENT`, with a mark if only a bridge vouches for it."""
        name = format_author(self.sender, self.details.get("agent"))
        return f"{name} (unverified)" if self.details.get("unverified") else name

    @property
    def is_by_local_user(self) -> bool:
        """Whether the local peer wrote it, and not through one of its agents."""
        return self.trust == "own" and "agent" not in self.details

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
