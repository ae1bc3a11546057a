"""`peer member revoke`: revoke a key as a steward."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from datetime import datetime
from typing import Annotated

from peer.agents.replication.receive import refresh_copies
from peer.home.agent_facts import find_host_folder
from peer.home.effective_documents import apply_revocations
from peer.home.extension_points import list_hooks
from peer.home.local_peer import open_peer
from peer.home.storage.paths import is_git_url, list_identities
from peer.home.text import Row, format_count, format_timestamp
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
from peer.service.tick.receiving import fetch_presence
from peer.trust.members import list_inbox_machines
from peer.trust.policy import list_sibling_machines
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.governance.documents import REVOCATION, ROSTER, Member, Revocation, Roster
from soma_protocol.names import describe_scope, get_worker_pool
from soma_protocol.relay import linked_clusters


@operation(
    "member revoke",
    signs=True,
    examples=[
        'peer member revoke server --reason "retired"',
        'peer member revoke laptop --stolen "2026-09-21 18:00"',
        "peer member revoke ann '*.eu'",
    ],
)
def revoke(
    signing: SigningSession,
    subject: Annotated[str, Param(metavar="WHO")],
    scope: str | None = None,
    *,
    reason: Annotated[str, Param(is_text=True)] = "",
    stolen: Annotated[str | None, Param(metavar="DATE")] = None,
) -> Result[Row]:
    """Revoke the keys of WHO within SCOPE. This cannot be undone.

    WHO is a member, an unused invitation, a pool, a delegated steward or a key. A member's items
    in transit and its agents without a standby are revoked with it. For a steward's stolen key,
    use `peer steward reset`. WHO needs a new key to return.

    Note: Its owner's other machines keep the messages and insights that they have received. The
    documents of a steward become invalid too, except halts, denials, and a charter or roster
    without an earlier version by another steward. Changes also survive in versions that other
    stewards signed later.

    Note: To change the keys of the root stewards, use `peer steward rotate`.

    Args:
        signing: The steward's session.
        subject: WHO.
        scope: A cluster or region, by default that of WHO.
        reason: The reason, visible to all members.
        stolen: Trust only the items that arrived before this local date or time.
    """
    reason = parse_line(reason, "the reason")
    stolen_ms = None if stolen is None else _parse_past_time_ms(stolen, signing.clock.wall_ms())
    if scope is None and (cancelled := _cancel_ticket(signing, subject)):
        return cancelled
    before = signing.load_catalog()
    keys, default_scope = resolve_keys(signing, before, subject)
    resolved_scope = parse_scope(scope) if scope else default_scope
    agents = list_hosted_agents(signing, keys, resolved_scope)
    is_machine = _is_machine(signing, keys)
    gaps = _receive_pending(signing.home)  # Files that a revoked key has signed are refused.
    kept_until = None
    if machine := _find_owned_machine(signing, subject, keys):
        kept_until = signing.clock.wall_ms() + 1 if stolen_ms is None else stolen_ms
        earlier = _list_kept_keys(signing, before, machine)
        if earlier.keys() >= {*keys}:  # A repeated revocation can only move the time back.
            kept_until = min(kept_until, *earlier.values()) if earlier else None
        keys += [key for key in earlier if stolen_ms is not None and key not in keys]
    digests = revoke_keys(signing, keys, resolved_scope, reason, agents, kept_until)
    fingerprints = [format_key_fingerprint(key) for key in keys]
    after = signing.load_catalog()
    names = list_names_to_review(before, after, signing.identity.cluster, keys)
    squads = list_orphaned_squads(before, after, signing.identity.cluster)
    is_steward = any(
        not document.keys.isdisjoint(keys) for document in before.documents.list_summaries()
    ) or any(key in grant.keys for key in keys for grant in before.trust.grants)
    ended, agent_lines = _describe_agents(agents, _load_roster(after, signing.identity.cluster))
    value = {
        "subject": subject,
        "scope": resolved_scope,
        "fingerprints": fingerprints,
        "digests": digests,
        "agents": ended,
        "kept_until": None if kept_until is None else format_timestamp(kept_until),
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
        *agent_lines,
        *(_warn_of_bridges(signing) if is_machine else ()),
        *_format_reverted_orders(before, after),
    ]
    if is_steward:
        lines.append("some of its changes may remain; if it was stolen, run `peer steward reset`")
    # One user's machines need a coordinator only for tasks, which then ask for one themselves.
    is_owner = load_admitted_roster(signing).is_owner
    lines += _describe_repairs(names, [squad for squad in squads if not is_owner(squad)])
    lines += _describe_kept(subject, kept_until, is_stolen=stolen is not None)
    return Result(value, [*lines, *_describe_exposure(signing, after)], gaps)


def _describe_agents(agents: list[Member], roster: Roster | None) -> tuple[list[str], list[str]]:
    """Return the names of the agents that have ended with a machine, and a line for each agent."""
    ended, lines = [], []
    for exposed in (agent for agent in agents if agent.live_keys):
        name = exposed.name
        member = roster.get_member(name) if roster else None
        if member is None or not member.active:
            ended.append(name)
            lines.append(f"its {'agent' if exposed.host else 'bridge'} {name} is revoked too")
        elif member.host != exposed.host:
            lines.append(f"its agent {name} passes to its standby {member.host}; see `peer status`")
        else:
            lines.append(f"{name} continues on {member.host}, and no longer has a standby")
    return ended, lines


def _is_machine(signing: SigningSession, keys: Collection[str]) -> bool:
    """Return whether one of the keys belongs to a member that is neither an agent nor a bridge."""
    return any(
        not (member.host or linked_clusters(member.roles)) and any(map(member.get_key_state, keys))
        for member in load_admitted_roster(signing).members
    )


def _describe_repairs(names: Collection[str], squads: Collection[str]) -> Iterator[str]:
    if names:
        yield f"it had admitted or removed these, and they have access: {', '.join(names)}"
        yield "  check their keys, and remove a wrong one with `peer member revoke NAME`"
    for squad in squads:
        yield f"{squad} needs a new coordinator: `peer squad coordinator {squad} NAME`"


def _warn_of_bridges(signing: SigningSession) -> Iterator[str]:
    """Yield a warning for each bridge that has joined by a code, whose machine is unknown."""
    for member in load_admitted_roster(signing).members:
        if member.active and linked_clusters(member.roles) and not member.keys[-1].host:
            yield f"if it ran the bridge {member.name}, run `peer member revoke {member.name}` too"


def _describe_kept(subject: str, kept_until: int | None, *, is_stolen: bool) -> Iterator[str]:
    if kept_until is None:
        yield "agents no longer recall its messages; their notes stay"
        return
    yield "kept: the messages and insights from it and its agents that its owner's other"
    yield f"  machines had received before {format_timestamp(kept_until)}"
    yield "dropped: their messages in transit, its agents' requests and their ratings"
    if is_stolen:
        yield "later messages are marked as compromised, and agents no longer act on them"
    else:
        yield f"if it was stolen: peer member revoke {output.sanitize_line(subject)} --stolen DATE"


def _describe_exposure(signing: SigningSession, after: DocumentCatalog) -> Iterator[str]:
    yield "its holder keeps:"
    yield "  its messages and tasks, and everything published in the cluster so far"
    yield from (
        f"  {line}" for hooks in list_hooks(ViewHooks) for line in hooks.describe_exposure()
    )
    yield "  if it was your own machine, your notification URLs and bot token; replace them"
    host = "at the git server" if is_git_url(signing.identity.share) else "to the shared folder"
    ability = "delete" if is_encrypted(after) else "read and delete"
    yield f"also remove its access {host}, or it can still {ability} files"
    if is_encrypted(after):
        yield "until a peer confirms, the revoked key can read what that peer publishes"
    yield "to see which peers have confirmed the revocation: peer network show"


def _parse_past_time_ms(text: str, now_ms: int) -> int:
    """Return the Unix time of an ISO date or time, which is local unless it has an offset."""
    with suppress(ValueError, OverflowError, OSError):
        time_ms = round(datetime.fromisoformat(text).timestamp() * 1000)
        if 0 <= time_ms <= now_ms:
            return time_ms
    raise UsageError(
        f"{text[:40]!r} is not a time in the past, so nothing was revoked",
        'give --stolen the last time that you had the machine, as 2026-09-21 or "2026-09-21 18:00"',
    )


def _receive_pending(home: str) -> list[str]:
    """Fetch the copies and the shared inbox of a home's machines, and describe each failure."""
    gaps = []
    for folder, identity in list_identities(home, "peers", errors=[]):
        if find_host_folder(folder) is None:
            try:
                host = open_peer(folder, identity, defer_key=True)
                with closing(host.home):
                    refresh_copies(host)
                    if len(list_inbox_machines(host)) > 1:
                        fetch_presence(host)
            except SomaError as error:  # A revocation must not wait for that.
                gaps.append(f"{identity.name} could not fetch the last reports: {error.problem}")
    return gaps


def _find_owned_machine(signing: SigningSession, subject: str, keys: Collection[str]) -> str:
    """Return the name of the revoked member if it is one of several machines of a user, or ""."""
    roster = load_admitted_roster(signing)
    for member in roster.members:
        is_named = subject in (member.name, f"{member.name}@{roster.cluster}")
        if is_named or any(map(member.get_key_state, keys)):
            return member.name if list_sibling_machines(roster, member.name) else ""
    return ""


def _list_kept_keys(signing: SigningSession, catalog: DocumentCatalog, name: str) -> dict[str, int]:
    """Return the `kept_until` of the keys that earlier revocations have taken from a machine."""
    machine_keys = {
        entry.key
        for member in load_admitted_roster(signing).members
        for entry in member.keys
        if name == (entry.host or member.host or member.name)
    }
    times: dict[str, int] = {}
    for document in catalog.documents.iter_by_type(REVOCATION):
        body = document.body
        if (
            isinstance(body, Revocation)
            and body.key in machine_keys
            and body.kept_until is not None
        ):
            times[body.key] = min(body.kept_until, times.get(body.key, body.kept_until))
    return times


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
