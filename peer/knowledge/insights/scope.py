"""Choose and describe the repository and the squad to which a new insight applies."""

from __future__ import annotations

import os
import re
from collections.abc import Collection

from peer.bus.mail.reachability import refresh_if_reachable
from peer.home.agent_facts import is_agent_home
from peer.home.caller import Caller
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.repository import identify_repository, normalize_url
from peer.home.storage import Home
from peer.knowledge.hooks import CallerContext, KnowledgeHooks
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_memberships, list_squad_addressees
from peer.trust.policy import build_classifier
from soma_protocol.errors import UsageError

_COMMIT = r"[0-9a-f]{40}|[0-9a-f]{64}"


def resolve_repository(peer: LocalPeer, repository: str | None, *, everywhere: bool) -> str | None:
    """Return the identifier of the repository to which a new insight applies, or None for all.

    Args:
        peer: The author. Its caller's repository is the default.
        repository: A git URL, an identifier or a directory, or None for the default.
        everywhere: Whether the insight applies to all repositories.

    Raises:
        UsageError: Both are given, or `repository` does not identify a repository.
    """
    if repository is None:
        if peer.caller.task is not None and not everywhere:
            return peer.caller.task.repository
        directory = None if everywhere else find_caller_directory(peer)
        return identify_repository(directory) if directory else None
    if everywhere:
        raise UsageError("an insight cannot apply to one repository and everywhere; choose one")
    if re.fullmatch(_COMMIT, repository):
        return repository
    if os.path.isdir(repository):
        identifier = identify_repository(repository)
    elif repository.startswith((".", "/", "~")) or ":" in repository:
        identifier = normalize_url(repository)
    else:
        identifier = normalize_url(f"https://{repository}")
    if not identifier:
        raise UsageError(
            "cannot identify the repository; give the URL of its origin, or the directory of a"
            " clone that has an origin or a commit"
        )
    return identifier


def describe_caller(home: Home, caller: Caller) -> CallerContext | None:
    """Return the circumstances of a calling agent, if an extension knows them."""
    contexts = (hooks.describe_caller(home, caller) for hooks in list_hooks(KnowledgeHooks))
    return next(filter(None, contexts), None)


def find_caller_directory(peer: LocalPeer) -> str | None:
    """Return the directory in which the calling user or agent works, or None for a program."""
    caller = peer.caller
    if is_agent_home(peer.home):  # It works for the whole team, even in a repository.
        return None
    if caller.directory or caller.session_id is None:
        return caller.directory
    if context := describe_caller(peer.home, caller):
        return context.directory
    try:
        return os.getcwd()  # An agent program starts its MCP server in its own directory.
    except OSError:
        return None


def check_own_squad(peer: LocalPeer, squad: str) -> str:
    """Return a squad's name, or raise UsageError if the local peer is not a member."""
    if squad not in list_memberships(peer, peer.address):
        refresh_if_reachable(peer)  # A steward may have added the peer since its last tick.
    if squad not in list_memberships(peer, peer.address):
        raise UsageError(
            f"{peer.name} is not in the squad {squad[:40]!r}; `peer network show` shows the squads"
        )
    return squad


def describe_repository(repository: str | None) -> str:
    """Describe a repository's identifier, or the absence of one, as a noun phrase."""
    if not repository:
        return "every repository"
    if re.fullmatch(_COMMIT, repository):
        return f"the repository whose first commit is {repository[:8]}"
    return f"the repository {repository}"


def describe_scope(repository: str | None, squad: str | None) -> str:
    """Say in one line where an insight with this scope is added to prompts."""
    place = describe_repository(repository)
    if squad is None:
        return f"applies to {place}"
    return f"applies to the squad {squad} in {place}"


def resolve_squad(peer: LocalPeer, squad: str | None, source_ids: Collection[str]) -> str | None:
    """Return the squad to which a new insight applies, or None for all peers.

    Args:
        peer: The author.
        squad: The requested squad. It defaults to that of the sources, whose visibility an insight
            inherits in any case.
        source_ids: The items that the insight supersedes.

    Raises:
        UsageError: Neither the author nor, if that is a machine, an agent of its user is in it.
    """
    inherited = set[str]().union(*peer.home.nodes.find_squads(source_ids).values())
    chosen = squad or min(inherited, default=None)
    if chosen is None or _has_own_agent(peer, chosen):
        return chosen
    return check_own_squad(peer, chosen)


def list_insight_squads(peer: LocalPeer) -> list[str]:
    """Return the squads that `resolve_squad` accepts from a machine, without reading the folder."""
    roster = get_authorization(peer).roster
    classifier = build_classifier(peer)
    squads = set(list_memberships(peer, peer.address))
    for member in roster.members if roster else ():
        is_further = member.active and not (member.pool or squads.issuperset(member.memberships))
        if is_further and classifier.is_owners_agent(peer.full_address(member.name)):
            squads.update(member.memberships)
    return sorted(squads)


def _has_own_agent(peer: LocalPeer, squad: str) -> bool:
    """Return whether the local peer is a machine whose user has an agent in a squad."""
    if is_agent_home(peer.home):
        return False
    if not list_squad_addressees(peer, squad):
        refresh_if_reachable(peer)
    members = list_squad_addressees(peer, squad)
    return any(map(build_classifier(peer).is_owners_agent, members))
