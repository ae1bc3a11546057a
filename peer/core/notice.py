"""The `Notice` record, which several packages create and `peer attention` lists."""

from __future__ import annotations

from peer.core.text import JsonModel
from soma_protocol.records import record


@record
class Notice(JsonModel):
    """A problem or event that the user should know about.

    Attributes:
        key: A stable identifier of the notice's subject.
        level: "info", "warn", or "human" if only the user can resolve it.
        remedy: The suggested remedy.
        since: The time at which the notice was opened.
        sender: The peer that detected the problem, which may be the local one.
        id: The id of the item in which a remote peer reported it.
        times: The number of times that peer has reported it.
    """

    key: str
    level: str
    text: str
    remedy: str
    since: str
    sender: str
    id: str | None = None
    times: int = 1
