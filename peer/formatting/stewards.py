"""Format a network's stewards and their signing rights."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


def format_stewards(summary: dict[str, Any]) -> Iterator[str]:
    """Yield the root fingerprint, stewards and signing rights from a network summary."""
    yield f"  root     {summary['root']}"
    for steward in summary["stewards"]:
        yield f"  steward  {steward['name']}  {steward['fingerprint']}"
    yield from _format_signing_rules(summary["grants"])


def _format_signing_rules(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Yield the delegated roles and the thresholds above one; the default is not shown."""
    roles_by_rule: dict[tuple[str, ...], list[str]] = {}
    for row in rows:
        if row["delegated"] or row["threshold"] > 1:
            signers = _format_signers(row["stewards"], row["threshold"])
            scope = "" if row["scope"] == "*" else f" for {row['scope']}"
            expiry = f", until {row['until'][:10]}" if row["until"] else ""
            roles_by_rule.setdefault((signers, scope, expiry), []).append(row["role"])
    for (signers, scope, expiry), roles in roles_by_rule.items():
        yield f"  rights   {signers}{scope}: {', '.join(roles)}{expiry}"


def _format_signers(names: list[str], threshold: int) -> str:
    """Describe how many of the named stewards must sign."""
    if len(names) < threshold:  # The other stewards were revoked.
        return f"too few signers remain ({', '.join(names) or 'none'})"
    if len(names) == 1:
        return f"{names[0]} signs"
    required = "any one" if threshold == 1 else str(threshold)
    return f"{required} of {', '.join(names)} sign{'s' if threshold == 1 else ''}"
