"""The `Caller` record, which says on whose behalf an open peer sends and reads messages."""

from __future__ import annotations

from soma_protocol.records import record

# The session id of an agent that is not a registered session, such as a scripted run.
UNREGISTERED = 0


@record
class CallingTask:
    """The task whose agent uses an open peer through its tools.

    Attributes:
        repository: The identifier of the task's repository, or None if it has none.
        wake_depth: The wake depth of the turn in which a session submitted it or its ancestor.
    """

    repository: str | None
    wake_depth: int


@record
class Caller:
    """The user, program or agent session that uses an open peer.

    Attributes:
        session_id: The id of the calling session, `UNREGISTERED` for any other agent, or None for
            a user or a program. An agent reads only its own messages, and replies return to it.
        directory: The caller's working directory. Messages name the repository that contains it,
            unless a session sends them, which names its own.
        allows_secrets: Whether the user has turned off the check for secrets. It has no effect for
            an agent.
        task: The caller's task. Its working directory is untrusted, and must not be inspected.
        includes_steward: Whether the user has named no peer, and so also acts as the steward whose
            key is in the same home.
    """

    session_id: int | None = None
    directory: str | None = None
    allows_secrets: bool = False
    task: CallingTask | None = None
    includes_steward: bool = False
