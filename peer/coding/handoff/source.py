"""Choose the session that a handoff continues (HANDOFF-14, HANDOFF-11).

An agent gets only its own session. The user gets the named one, or else the one in the repository:
an open session if there is one, and otherwise the last that was used.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from peer.coding.sessions.export import list_recorded_sessions
from peer.coding.sessions.runtime.registry import end_dead_sessions
from peer.coding.sessions.storage.agent_sessions import AgentSession, AgentSessionStore
from peer.coding.tasks.policy.provenance import get_calling_task
from peer.coding.tasks.storage.options import SourceSession
from peer.home.caller import UNREGISTERED, get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository
from peer.home.text import format_duration
from soma_protocol import DAY_MS
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError

_MAX_ENDED_AGE_MS = 3 * DAY_MS  # An older conversation is probably about other work.


class HandoffSource(NamedTuple):
    """The working tree and the session from which a handoff starts.

    Attributes:
        root: The top directory of the working tree.
        session: The session, or None if only files are handed off.
        name: The value of `--session` that selects it.
        active_at: Its last activity, in Unix milliseconds.
        state: `busy`, `idle`, `ended` or the way in which it is stuck, if that is known.
    """

    root: str
    session: SourceSession | None = None
    name: str = ""
    active_at: int = 0
    state: str = ""

    @property
    def program(self) -> str:
        """The session's agent program, or "" without a session."""
        return self.session.program if self.session else ""

    def describe(self, now_ms: int) -> str:
        """Return the session's name with the facts by which the user recognises it."""
        age = format_duration(max(now_ms - self.active_at, 0) / 1000)
        facts = filter(None, [self.program, self.state, f"active {age} ago"])
        return f"{self.name} ({', '.join(facts)})"


def select_source(peer: LocalPeer, directory: str, name: str = "") -> HandoffSource:
    """Return the session to hand off.

    Args:
        peer: The local peer, with its caller.
        directory: A directory in the working tree, unless the session is named or is the caller.
        name: A session's name or a prefix of its program's id, or "" to choose one.

    Raises:
        UsageError: There is no usable repository, or there are several sessions.
        NotFoundError: No session has that name.
        HumanNeededError: The calling agent may not hand off the session.
    """
    if get_agent_name(peer.caller) or peer.caller.is_agent:
        return _select_calling_session(peer, directory, name)
    end_dead_sessions(peer)
    if named := peer.home[AgentSessionStore].find_by_name(name.removeprefix(f"{peer.name}/")):
        _find_root(named.root)
        return _convert_session(named)
    root = _find_root(directory)
    sources = _list_sources(peer, root)
    now_ms = peer.clock.wall_ms()
    if name:
        sources = [
            source
            for source in sources
            if source.session and source.session.handle.startswith(name)
        ]
        if not sources:
            raise NotFoundError(f"no session is named {name[:40]!r}; see `peer agent sessions`")
    else:
        sources = _narrow_sources(sources, now_ms)
    if len(sources) > 1:
        names = ", ".join(source.describe(now_ms) for source in sources)
        raise UsageError(f"there are several sessions: {names}", "choose one with --session NAME")
    return sources[0] if sources else HandoffSource(root)


def _select_calling_session(peer: LocalPeer, directory: str, name: str) -> HandoffSource:
    remedy = "the user can run `peer handoff` in another terminal"
    if peer.caller.task or get_calling_task(peer):
        raise HumanNeededError("a task has no session to hand off", remedy)
    session = peer.home[AgentSessionStore].get(peer.caller.session_id or UNREGISTERED)
    if name and (session is None or name not in (session.name, session.handle)):
        raise HumanNeededError("an agent can hand off only its own session", remedy)
    if session is None:
        return HandoffSource(_find_root(directory))
    if session.wake_depth:
        raise HumanNeededError("a message started this turn, and cannot start a handoff", remedy)
    if not session.repository:  # Its agent could have created one whose configuration runs code.
        raise UsageError("this session did not start in a git repository", remedy)
    _find_root(session.root)
    return _convert_session(session)


def _find_root(directory: str) -> str:
    """Return the top of a directory's working tree, or raise UsageError if it cannot be sent."""
    repository = find_repository(directory)
    if repository is None:
        raise UsageError(
            f"{os.path.abspath(directory)} is not in a git repository",
            "hand off a session that works in one, or use `peer do --attach FILE TEXT`",
        )
    if Path.home().resolve().is_relative_to(repository.root):
        raise UsageError(
            f"the repository {repository.root} contains your home directory",
            "give the project a repository of its own",
        )
    return repository.root


def _convert_session(session: AgentSession) -> HandoffSource:
    identity = SourceSession(session.id, session.program, session.handle)
    state = session.stuck or (session.state if session.ended_at is None else "ended")
    return HandoffSource(session.root, identity, session.name, session.active_at, state)


def _list_sources(peer: LocalPeer, root: str) -> list[HandoffSource]:
    """Return one source for each conversation in a working tree, most recently active first."""
    store = peer.home[AgentSessionStore]
    sources: dict[str, HandoffSource] = {}
    for session in store.list_by_root(root):  # A resumed conversation replaces its earlier run.
        source = _convert_session(session)
        if session.handle and store.find_by_name(session.name) != session:
            source = source._replace(name=session.handle)  # A later session has taken the name.
        sources[session.handle or session.lock] = source
    for program, handle, modified_ms in list_recorded_sessions(root):  # These may be unconnected.
        identity = SourceSession(0, program, handle)
        sources.setdefault(handle, HandoffSource(root, identity, handle, modified_ms))
    return sorted(sources.values(), key=lambda source: -source.active_at)


def _narrow_sources(sources: Sequence[HandoffSource], now_ms: int) -> list[HandoffSource]:
    """Return the sessions that the user may mean, given all of them from newest to oldest."""
    if sources and sources[0].state in ("limited", "dead"):
        return [sources[0]]
    if open_sources := [source for source in sources if source.state not in ("", "ended", "dead")]:
        return open_sources
    return [source for source in sources[:1] if now_ms - source.active_at <= _MAX_ENDED_AGE_MS]
