"""The section of a heartbeat that describes its author's sessions."""

from __future__ import annotations

from typing import Annotated

from soma_protocol import limits
from soma_protocol.records import record
from soma_protocol.wire import (
    AtMost,
    Line,
    Millis,
    RepositoryName,
    SessionName,
    Word,
)


@record(kw_only=True)
class AnnouncedSession:
    """A heartbeat's description of one live session of an agent program.

    Attributes:
        program: The agent program, such as `claude`.
        state: `busy`, `idle`, `waiting` or `limited`. Newer versions may use other words.
        repository: The name of the repository in which it runs.
        branch: The checked-out branch.
        withheld: The code of the reason why a trusted message would not wake it.
        stuck_ms: For how long it has been `waiting` or `limited`, unless it was handed off.
    """

    name: SessionName
    program: Word
    state: Word
    repository: RepositoryName | None = None
    branch: Line | None = None
    withheld: Word | None = None
    stuck_ms: Millis | None = None


@record(kw_only=True)
class SessionsField:
    """The field of a heartbeat with its author's live agent sessions."""

    sessions: Annotated[tuple[AnnouncedSession, ...], AtMost(limits.sessions_max)] | None = None
