"""Format a network's stewards and their signing rights."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


def format_stewards(summary: dict[str, Any]) -> Iterator[str]:
    """Yield the stewards and signing rights from a network summary."""
    for steward in summary["stewards"]:
        yield f"  steward  {steward['name']}  {steward['fingerprint']}"
    roles_by_rule: dict[tuple[str, ...], list[str]] = {}
    for row in summary["grants"]:
        if row["delegated"]:
            signers = _format_signers(row["stewards"])
            scope = "" if row["scope"] == "*" else f" for {row['scope']}"
            expiry = f", until {row['until'][:10]}" if row["until"] else ""
            roles_by_rule.setdefault((signers, scope, expiry), []).append(row["role"])
    for (signers, scope, expiry), roles in roles_by_rule.items():
        yield f"  rights   {signers}{scope}: {', '.join(roles)}{expiry}"


def _format_signers(names: list[str]) -> str:
    """Name the stewards who may sign; there are none if all were revoked."""
    return f"{' or '.join(names) or 'no steward'} signs"
