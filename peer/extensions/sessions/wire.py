"""The section of a heartbeat that describes its author's sessions."""

from __future__ import annotations

from typing import Annotated

from soma_protocol import limits
from soma_protocol.records import record
from soma_protocol.wire import (
    AtMost,
    Line,
    Matches,
    Millis,
    RepositoryName,
    SessionName,
    Word,
)


@record(kw_only=True)
class AnnouncedEdit:
    """A heartbeat's statement that a session has recently edited a file.

    Attributes:
        repository: The name of the file's repository.
        root_commit: The id of that repository's first commit, if known.
        path: The file's path within its working tree, with `/` as the separator.
        age_ms: The time from the edit until the heartbeat was signed.
    """

    repository: RepositoryName
    root_commit: Annotated[str, Matches(r"[0-9a-f]{40,64}", 64)] | None = None
    path: Line
    age_ms: Millis


@record(kw_only=True)
class AnnouncedSession:
    """A heartbeat's description of one live session of an agent program.

    Attributes:
        program: The agent program, such as `claude`.
        state: `busy`, `idle`, `waiting` or `limited`. Newer versions may use other words.
        repository: The name of the repository in which it runs.
        branch: The checked-out branch.
        edits: The files that it edited in the last few minutes.
        withheld: The code of the reason why a trusted message would not wake it.
        stuck_ms: For how long it has been `waiting` or `limited`, unless it was handed off.
    """

    name: SessionName
    program: Word
    state: Word
    repository: RepositoryName | None = None
    branch: Line | None = None
    edits: Annotated[tuple[AnnouncedEdit, ...], AtMost(limits.session_edits_max)] = ()
    withheld: Word | None = None
    stuck_ms: Millis | None = None


@record(kw_only=True)
class SessionsField:
    """The field of a heartbeat with its author's live agent sessions."""

    sessions: Annotated[tuple[AnnouncedSession, ...], AtMost(limits.sessions_max)] | None = None
