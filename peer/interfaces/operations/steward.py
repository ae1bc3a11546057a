"""`peer steward delegate`: let other stewards sign for a part of the network."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from peer.home.text import Row
from peer.home.validation import parse_duration_ms, parse_scope
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param, parse_name
from peer.membership.stewards.delegation import delegate_roles
from peer.membership.stewards.signing import SigningSession
from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.signing import is_valid_public_key

DEFAULT_DELEGATED_ROLES = ("roster", "order", "approval")


@operation(
    "steward delegate",
    signs=True,
    examples=[
        "peer steward delegate '*.eu' --to ann:KEY",
        "peer steward delegate lab.eu --to ann:KEY --role roster --until 90d",
        "peer steward delegate lab.eu --revoke",
    ],
)
def delegate(
    signing: SigningSession,
    scope: Annotated[str, Param(parse=parse_scope)],
    *,
    to: Annotated[Sequence[str], Param(metavar="NAME:KEY")] = (),
    roles: Annotated[Sequence[str], Param("--role", "ROLE")] = (),
    until: Annotated[str, Param(metavar="TIME")] = "",
    revoke: bool = False,
) -> Result[Row]:
    """Let other stewards sign for a region or a cluster.

    SCOPE is a region such as '*.eu' or a cluster. Delegates cannot delegate further. A new
    delegation replaces the previous one.

    Note: You sign the former delegates' documents again, except their approvals.

    Args:
        to: The delegate, as printed by `peer steward create`.
        roles: Role to delegate; roster, order, approval if none is named.
        until: Lifetime of the delegation, such as 90d.
        revoke: End the delegation for SCOPE.
    """
    if revoke == bool(to):
        raise UsageError(
            "specify either --to NAME:KEY to delegate, or --revoke to end the delegation"
        )
    if revoke and (roles or until):
        raise UsageError("--revoke ends the whole delegation; remove the other options")
    delegates = parse_steward_keys(to)
    expires_ms = signing.clock.wall_ms() + parse_duration_ms(until, "--until") if until else None
    roles = () if revoke else roles or DEFAULT_DELEGATED_ROLES
    document = delegate_roles(signing, scope, delegates, roles, until=expires_ms)
    names = sorted(delegates)
    value = {"scope": scope, "version": document.number, "digest": document.hash}
    summary = (
        f"{', '.join(names)} may now sign for this scope" if to else "the delegation has ended"
    )
    lines = [f"{output.bold(scope)}: {summary}"]
    return Result(value | {"stewards": names, "revoked": revoke}, lines)


def parse_steward_keys(arguments: Sequence[str]) -> dict[str, str]:
    """Parse `NAME:KEY` arguments into a mapping of unique names to unique public keys."""
    keys: dict[str, str] = {}
    for argument in arguments:
        name, colon, key = argument.partition(":")
        try:
            point = canonical.decode_base64(key, limits.key_bytes)
        except RuleError:
            point = b""
        if not colon or not point or not is_valid_public_key(point):
            raise UsageError(
                f"invalid steward key {argument[:80]!r}; use the NAME:KEY printed by `peer "
                "steward create`"
            )
        if keys.setdefault(parse_name(name), key) != key:
            raise UsageError(f"steward {name} is given with two different keys; choose one")
    if len(set(keys.values())) != len(keys):
        raise UsageError("the same key is given for two stewards; choose one")
    return keys
