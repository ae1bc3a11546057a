"""Look up the effective charters, goals and values that a home has stored."""

from __future__ import annotations

import re
from collections.abc import Iterable
from hashlib import sha256
from typing import Any

from peer.home.effective_documents import (
    load_effective_documents,
    parse_readable_body,
)
from peer.home.storage import Home
from soma_protocol.governance.documents import CHARTER, Charter, scope_contains
from soma_protocol.governance.effective import EffectiveDocuments, Policy, build_policy


def load_effective_charters(
    home: Home, network: str, address: str | None = None
) -> tuple[Charter, ...]:
    """Return the effective charters stored in a home, broadest scope first.

    Args:
        home: The home that stores the documents.
        network: The network id.
        address: If given, return only the charters that apply to this peer.
    """
    effective = load_effective_documents(home, network)
    charters = home.documents.get_derived("charters", lambda: _parse_charters(home, effective))
    if address is None:
        return charters
    return tuple(charter for charter in charters if scope_contains(charter.scope, address))


def load_policy(home: Home, network: str, address: str) -> Policy:
    """Return the policy that applies to a peer, based on the charters stored in a home.

    Args:
        home: The home that stores the documents.
        network: The network id.
        address: The full address of any peer, not necessarily the local one.
    """
    return Policy(load_effective_charters(home, network, address))


def _parse_charters(home: Home, effective: EffectiveDocuments) -> tuple[Charter, ...]:
    """Parse every effective charter and sort them by scope, broadest first."""
    documents = [
        home.documents.get(digest)
        for (type_, _), digest in effective.newest.items()
        if type_ == CHARTER
    ]
    bodies = [parse_readable_body(Charter, stored) for stored in documents if stored is not None]
    return build_policy(bodies).charters


def list_goals(charters: Iterable[Charter]) -> list[dict[str, Any]]:
    """Return the active goals of some charters as JSON rows with `id`, `text` and `scope`.

    If nested scopes use the same goal id, the broadest charter defines the goal.
    """
    rows: list[dict[str, Any]] = []
    for charter in build_policy(list(charters)).charters:
        for goal in charter.goals:
            row: dict[str, Any] = {"id": goal.id, "text": goal.text, "scope": charter.scope}
            if goal.state == "active" and not _is_overridden(rows, row):
                rows.append(row)
    return rows


def _is_overridden(rows: list[dict[str, Any]], row: dict[str, Any]) -> bool:
    """Return whether a charter with an enclosing scope already defines this goal id."""
    return any(
        broader["id"] == row["id"] and scope_contains(broader["scope"], row["scope"])
        for broader in rows
    )


def parse_value(line: str) -> tuple[str, str]:
    """Split a value into its id and its text. Unless it is `ID: TEXT`, a hash is its id."""
    match = re.fullmatch(r"([a-z0-9][a-z0-9._/-]*): (.+)", line)
    if match is None:
        return f"value-{sha256(line.encode()).hexdigest()[:8]}", line
    return match[1], match[2]


def list_values(charters: Iterable[Charter]) -> list[dict[str, Any]]:
    """Return the values of some charters as JSON rows with `id`, `text` and `scope`."""
    return [
        {"id": value_id, "text": text, "scope": charter.scope}
        for charter in build_policy(list(charters)).charters
        for value_id, text in map(parse_value, charter.values)
    ]
