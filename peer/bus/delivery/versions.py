"""Name the machine to upgrade when a member runs another minor version (FORMAT-31)."""

from __future__ import annotations

import re

from peer.home import version
from peer.home.local_peer import LocalPeer
from soma_protocol.governance.documents import Member
from soma_protocol.peer_documents import Heartbeat

OTHER_VERSION = "other_version"  # The kind of problem. Its subject is the member's name.


def compare_version(peer: LocalPeer, member: Member, heartbeat: Heartbeat) -> None:
    """Open or resolve the problem about a member's version, inside a transaction."""
    own, other = _parse_version(version.NAME), _parse_version(heartbeat.software)
    problems, name = peer.home.problems, member.name
    # An agent runs the version of its host, which is named instead.
    if other and other != own and not member.host and heartbeat.lifecycle != "left":
        text = f"{name} runs version {other[0]}.{other[1]}, and this machine {version.VERSION}"
        machine = f"the machine of {name}" if other < own else f"this machine ({peer.name})"
        remedy = f"upgrade soma-network on {machine}"
        problems.open_or_update(OTHER_VERSION, "warn", text, remedy, peer.clock.wall_ms(), name)
    elif name in problems.get_subjects(OTHER_VERSION):
        problems.resolve(OTHER_VERSION, peer.clock.wall_ms(), name)


def report_versions(peer: LocalPeer, members: frozenset[str]) -> list[str]:
    """Return a line for each of the members that has another version, and forget former members."""
    problems = peer.home.problems
    if problems.get_subjects(OTHER_VERSION) - members:
        with peer.home.transaction(durable=False):
            problems.resolve_all(OTHER_VERSION, peer.clock.wall_ms(), keep=members)
    return [f"{problem.text!s}; {problem.remedy}" for problem in problems.list_open(OTHER_VERSION)]


def _parse_version(software: str) -> tuple[int, ...]:
    """Return the major and minor version of this software, or () for another implementation."""
    match = re.match(r"soma-network ([0-9]{1,4})\.([0-9]{1,4})\.", software)
    return tuple(map(int, match.groups())) if match else ()
