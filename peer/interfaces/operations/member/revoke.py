"""`peer member revoke`: revoke a key as a steward."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Annotated

from peer.agents.replication.receive import refresh_home_copies
from peer.home.effective_documents import apply_revocations
from peer.home.extension_points import list_hooks
from peer.home.storage.paths import is_git_url
from peer.home.text import Row, format_count
from peer.home.validation import parse_scope
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param, parse_line
from peer.interfaces.views.hooks import ViewHooks
from peer.membership.stewards.catalog import DocumentCatalog
from peer.membership.stewards.delegation import list_hosted_agents, resolve_keys, revoke_keys
from peer.membership.stewards.describe import format_key_fingerprint
from peer.membership.stewards.roster_keys import is_encrypted
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.membership.stewards.squads import describe_squads
from peer.membership.stewards.tickets import cancel_ticket
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import ROSTER, Roster
from soma_protocol.names import describe_scope, get_worker_pool


@operation(
    "member revoke",
    signs=True,
    examples=[
        'peer member revoke core --reason "its laptop was stolen"',
        "peer member revoke ann '*.eu'",
    ],
)
def revoke(
    signing: SigningSession,
    subject: Annotated[str, Param(metavar="WHO")],
    scope: str | None = None,
    *,
    reason: Annotated[str, Param(is_text=True)] = "",
) -> Result[Row]:
    """Revoke the keys of WHO within SCOPE. This cannot be undone.

    WHO is a member, an unused invitation, a pool, a delegated steward or a key.
    A member's items still in transit become invalid. The agents that it hosts are revoked with it.

    The documents of a steward become invalid too, except halts, denials, and a
    charter or roster without an earlier version by another steward. Changes also survive in
    versions that other stewards signed later, so use `peer steward reset` if the key was stolen.

    WHO needs a new key to return. To change the keys of the root stewards, use `peer steward
    rotate`.

    Args:
        signing: The steward's session.
        subject: WHO.
        scope: A cluster or region, by default that of WHO.
        reason: The reason, visible to all members.
    """
    reason = parse_line(reason, "the reason")
    if scope is None and (cancelled := _cancel_ticket(signing, subject)):
        return cancelled
    before = signing.load_catalog()
    keys, default_scope = resolve_keys(signing, before, subject)
    resolved_scope = parse_scope(scope) if scope else default_scope
    agents = list_hosted_agents(signing, keys, resolved_scope)
    refresh_home_copies(signing.home)  # Updates that a revoked key has signed are refused.
    digests = revoke_keys(signing, keys, resolved_scope, reason, agents)
    fingerprints = [format_key_fingerprint(key) for key in keys]
    after = signing.load_catalog()
    names = list_names_to_review(before, after, signing.identity.cluster, keys)
    squads = list_orphaned_squads(before, after, signing.identity.cluster)
    is_steward = any(
        not document.keys.isdisjoint(keys) for document in before.documents.list_summaries()
    ) or any(key in grant.keys for key in keys for grant in before.trust.grants)
    value = {
        "subject": subject,
        "scope": resolved_scope,
        "fingerprints": fingerprints,
        "digests": digests,
        "agents": [agent.name for agent in agents if agent.active],
        "squads_without_coordinator": squads,
        "review": names,
        "reset_command": "peer steward reset" if is_steward else None,
    }
    count = format_count(len(keys), "key")
    scope_label = describe_scope(resolved_scope)
    summary = (
        f"{count} of {output.sanitize_line(subject)} revoked for {scope_label}; "
        "peers see it at their next tick"
    )
    lines = [
        summary,
        *(f"its agent {agent.name} is revoked too" for agent in agents if agent.active),
        *_format_reverted_orders(before, after),
    ]
    if is_steward:
        lines.append("some of its changes may remain; if it was stolen, run `peer steward reset`")
    if names:
        lines.append(f"it had admitted or removed these, and they have access: {', '.join(names)}")
        lines.append("  check their keys, and remove a wrong one with `peer member revoke NAME`")
    lines += (
        f"{squad} needs a new coordinator: `peer squad coordinator {squad} NAME`"
        for squad in squads
    )
    lines.append("agents no longer recall its messages; their notes stay")
    lines.append("its holder keeps:")
    lines.append("  its mail and tasks, and everything published in the cluster so far")
    lines += (f"  {line}" for hooks in list_hooks(ViewHooks) for line in hooks.describe_exposure())
    lines.append("  if it was your own machine, your notification URLs and bot token; replace them")
    host = "at the git host" if is_git_url(signing.identity.share) else "to the shared folder"
    ability = "delete" if is_encrypted(after) else "read and delete"
    lines.append(f"also remove its access {host}, or it can still {ability} files")
    if is_encrypted(after):
        lines.append("until a peer confirms, the revoked key can read what that peer publishes")
    lines.append("to see which peers have confirmed the revocation: peer network show")
    return Result(value, lines)


def _cancel_ticket(signing: SigningSession, subject: str) -> Result[Row] | None:
    """Cancel a pool or an unused invitation, or return None if there is none."""
    cluster = signing.identity.cluster
    name = subject.removesuffix(f"@{cluster}")
    roster = load_admitted_roster(signing)
    if pool := roster.get_pool(get_worker_pool(name)):
        raise UsageError(
            f"{name} could rejoin with its pool's token",
            f"stop its job, or end the whole pool with `peer member revoke {pool.name}`",
        )
    trust = signing.load_catalog().trust
    stewards = {trust.get_steward_name(key) for grant in trust.grants for key in grant.keys}
    if name in stewards or not (
        roster.get_ticket(name) and (ticket := cancel_ticket(signing, name))
    ):
        return None
    line = f"{name} had not joined yet; its invitation is cancelled"
    if ticket.pool:
        line = f"the token of {name} is cancelled; its workers keep the code that they received"
    value = {"subject": subject, "scope": cluster, "fingerprints": [], "digests": []}
    return Result(value, [line])


def _format_reverted_orders(before: DocumentCatalog, after: DocumentCatalog) -> Iterator[str]:
    """Yield the resumes and revocations that were lost with a revoked steward's key."""
    halts = after.effective.halts
    for scope in sorted(
        {halts[digest].scope for digest in halts.keys() - before.effective.halts.keys()}
    ):
        yield f"{describe_scope(scope)} is halted again; lift the halt with `peer resume`"
    for key, scope in sorted(before.trust.revoked - after.trust.revoked):
        if not after.trust.is_revoked(key, scope):
            revoke_command = f"`peer member revoke -- {key} '{scope}'`"
            yield (
                f"the key {format_key_fingerprint(key)} is valid again; if it was rightly "
                f"revoked, run {revoke_command}"
            )


def list_names_to_review(
    before: DocumentCatalog, after: DocumentCatalog, cluster: str, keys: Collection[str]
) -> list[str]:
    """Return the members and invitations whose access a steward should check after a revocation.

    Either a revoked key has admitted them, or it had removed them in a roster that is now void.

    Args:
        before: The verified documents before the revocation.
        after: The verified documents after it.
        cluster: The cluster's name.
        keys: The revoked keys.
    """
    access = _list_access(after, cluster)
    names = {access[key] for key in access.keys() - _list_access(before, cluster).keys()}
    for document in before.documents.iter_by_type(ROSTER):
        if document.scope == cluster and isinstance(document.body, Roster):
            tickets = document.body.tickets or ()
            names.update(ticket.name for ticket in tickets if ticket.admitter_key in keys)
    return sorted(names.intersection(access.values()))


def _list_access(catalog: DocumentCatalog, cluster: str) -> dict[str, str]:
    """Return the name of each active member key and ticket key."""
    if (roster := _load_roster(catalog, cluster)) is None:
        return {}
    return {ticket.key: ticket.name for ticket in roster.tickets or ()} | {
        entry.key: member.name
        for member in roster.members
        for entry in member.keys
        if entry.state == "active"
    }


def list_orphaned_squads(
    before: DocumentCatalog, after: DocumentCatalog, cluster: str
) -> list[str]:
    """Return the squads that still have members, but lost their coordinator in a revocation.

    Args:
        before: The verified documents before the revocation.
        after: The verified documents after it.
        cluster: The cluster's name.
    """
    old, new = _load_roster(before, cluster), _load_roster(after, cluster)
    if old is None or new is None:
        return []
    return [
        squad
        for squad in describe_squads(new)
        if old.get_squad_coordinator(squad) and not new.get_squad_coordinator(squad)
    ]


def _load_roster(catalog: DocumentCatalog, cluster: str) -> Roster | None:
    """Return the effective roster with admissions and revocations applied."""
    if (document := catalog.get_effective(ROSTER, cluster)) is None:
        return None
    return apply_revocations(catalog.trust, catalog.apply_admissions(document.body))
