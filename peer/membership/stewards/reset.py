"""Recover from a stolen steward key with a *reset*: a root that voids all earlier documents.

1. `draft_reset` copies the rosters, charters, halts and vetoes that are in effect. They include the
   thief's changes, because nothing distinguishes those from the owner's. The user removes them.
2. The user confirms the plan.
3. `sign_reset` publishes the copies under a new key, and then a root that names no other steward.

The copies have no effect until that root does, so a reset applies all at once or not at all.
Invitations, pools and the decisions on approvals are not copied.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

from peer.home.effective_documents import apply_revocations
from peer.membership.stewards.admission import list_exposed_keys
from peer.membership.stewards.delegation import get_offline_name
from peer.membership.stewards.describe import describe_document
from peer.membership.stewards.roster_keys import find_excluded_keys
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.successors import (
    Clusters,
    draft_successor,
    find_newest,
    publish_successors,
    read_clusters,
)
from soma_protocol import canonical, limits
from soma_protocol.errors import NotFoundError, RuleError, ShareError
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    LINK_ROLE_PREFIX,
    ROSTER,
    Charter,
    Decision,
    Member,
    Order,
    Role,
    Root,
    Roster,
    Steward,
)
from soma_protocol.governance.terms import end_keys
from soma_protocol.governance.texts import is_unreadable
from soma_protocol.governance.tickets import Admission
from soma_protocol.governance.trust import ROLES, Trust, build_root_trust
from soma_protocol.peer_documents import verify_card
from soma_protocol.records import record, replace
from soma_protocol.signing import Signer
from soma_registry.interface import Share
from soma_registry.peer_folder import fetch_card


@record
class ResetPlan:
    """The documents that a reset will sign.

    Attributes:
        clusters: The shared folders from which they were copied.
        trust: The signing authority that the reset ends.
        bodies: The unsigned rosters, charters, halts and vetoes.
    """

    clusters: Clusters
    trust: Trust
    bodies: tuple[Roster | Charter | Order | Decision, ...]

    def describe(self) -> list[list[str]]:
        """Return the lines that describe each document, and any folder to which a cluster moved."""
        moves = [
            [f"the shared folder of {location.cluster} is {location.share}"]
            for location in self.trust.root.locations or ()
        ]
        return [*map(describe_document, self.bodies), *moves]

    @property
    def id(self) -> str:
        """A digest of the description, so that a user confirms exactly what was shown."""
        digest = canonical.sha256_hex(canonical.encode_unchecked(self.describe()))
        return canonical.encode_base32(bytes.fromhex(digest)[:16])

    def list_unread_clusters(self) -> list[str]:
        """Return the clusters whose own folder was not read, so that a roster may be outdated."""
        read = {name for name, cluster in self.clusters.items() if cluster.signing.has_read_share}
        return sorted({body.cluster for body in self.bodies if isinstance(body, Roster)} - read)

    def list_unconfirmed_members(self) -> list[str]:
        """Return the addresses of the members that have an active key but no encryption key."""
        return [
            f"{member.name}@{body.cluster}"
            for body in self.bodies
            if isinstance(body, Roster)
            for member in body.members
            if any(entry.state == "active" and not entry.encryption for entry in member.keys)
        ]


def draft_reset(
    signing: SigningSession,
    drop: Collection[str] = (),
    charters: Mapping[str, int] | None = None,
    *,
    resume: bool = False,
) -> ResetPlan:
    """Copy the documents that are in effect, without signing anything.

    Args:
        signing: The steward's session.
        drop: The members and the other clusters to leave out. A member of another cluster needs its
            full address.
        charters: The version to copy instead of the newest, by scope, or 0 to copy none. The
            whole network then gets an empty charter.
        resume: Leave out the halts, pauses and vetoes.

    Raises:
        NotFoundError: A name or a version is unknown.
    """
    clusters = read_clusters(signing)
    bodies: tuple[Roster | Charter | Order | Decision, ...] = (
        *_draft_rosters(signing, clusters, drop),
        *_draft_charters(signing, clusters, charters or {}),
        *(() if resume else _draft_halts(signing, clusters)),
        *(() if resume else _draft_vetoes(clusters)),
    )
    return ResetPlan(clusters, clusters[signing.identity.cluster].catalog.trust, bodies)


def _draft_rosters(
    signing: SigningSession, clusters: Clusters, drop: Collection[str]
) -> Iterator[Roster]:
    """Yield the next roster of each cluster, without the names in `drop`."""
    own = signing.identity.cluster
    unknown = set(drop)
    for cluster, document in find_newest(clusters, ROSTER).items():
        assert isinstance(document.body, Roster)
        if cluster != own and cluster in drop:
            unknown.discard(cluster)
            continue
        catalog = clusters.get(cluster, clusters[own]).catalog
        # Revocations become void, so the roster must carry them, even hidden ones (KEY-7).
        hidden = {(key, cluster) for key in find_excluded_keys(catalog, cluster)}
        trust = replace(catalog.trust, revoked=catalog.trust.revoked | hidden)
        roster = catalog.apply_admissions(trust.resolve_location(document.body))
        roster = apply_revocations(trust, roster)
        names = {f"{member.name}@{cluster}": member.name for member in roster.members}
        if cluster == own:
            names |= {member.name: member.name for member in roster.members}
        dropped = {names[name] for name in drop if name in names}
        roster = _remove_links(roster, drop)
        unknown.difference_update(names, roster.unlinked or ())
        members = [_end_standby(member, dropped) for member in roster.members]
        members = [member for member in members if not dropped & {member.name, member.host}]
        if cluster in clusters and (session := clusters[cluster].signing).has_read_share:
            admissions = catalog.admissions.list_for(document.body)
            members = [
                _confirm_encryption_key(session.share, roster, each, admissions) for each in members
            ]
        roster = replace(roster, members=tuple(members), tickets=None)
        yield draft_successor(roster, document, signing.clock.wall_ms())
    if unknown:
        raise NotFoundError(
            f"there is no member or other cluster named {min(unknown)}",
            "run the command without --drop to list them",
        )


def _end_standby(member: Member, dropped: Collection[str]) -> Member:
    """Return a member without a spare key, which has no card that proves its encryption key.

    The standby of a dropped host gets the agent.
    """
    if member.spare:
        member = end_keys(member, list_exposed_keys(member, dropped), "compromised")
    return end_keys(member, [member.spare.key], "retired") if member.spare else member


def _remove_links(roster: Roster, names: Collection[str]) -> Roster:
    """Return a roster without the pins and bridge roles of those names that are linked clusters."""
    held = {role for member in roster.members for role in member.roles}
    ended = [
        name for name in names if roster.get_linked_root(name) or LINK_ROLE_PREFIX + name in held
    ]
    roles = {LINK_ROLE_PREFIX + name for name in ended}
    # The thief may have filled the list.
    unlinked = list(dict.fromkeys([*ended, *(roster.unlinked or ())]))[: limits.members_max]
    return replace(
        roster,
        members=tuple(
            replace(member, roles=tuple(role for role in member.roles if role not in roles))
            for member in roster.members
        ),
        linked=tuple(link for link in roster.linked or () if link.cluster not in ended) or None,
        unlinked=tuple(sorted(unlinked)) or None,
    )


def _confirm_encryption_key(
    share: Share, roster: Roster, member: Member, admissions: Collection[Admission]
) -> Member:
    """Return a member whose active keys have only an encryption key that they have signed.

    Users compare signing keys, so they would not notice a thief's encryption key beside one. The
    proof is the member's card or, while the roster still lists its ticket, its request to join.
    """
    signed: dict[str, str | None] = {each.joiner.key: each.joiner.encryption for each in admissions}
    with suppress(RuleError, ShareError):
        card = verify_card(
            fetch_card(share, member.name), roster.network, member.name, roster.cluster
        )
        signed[card.key] = card.encryption
    keys = (
        replace(entry, encryption=signed.get(entry.key)) if entry.state == "active" else entry
        for entry in member.keys
    )
    return replace(member, keys=tuple(keys))


def _draft_charters(
    signing: SigningSession, clusters: Clusters, versions: Mapping[str, int]
) -> Iterator[Charter]:
    """Yield the next charter of each scope, as a copy of the newest or of the chosen version."""
    newest, now_ms = find_newest(clusters, CHARTER), signing.clock.wall_ms()
    known = {
        (document.scope, document.number): document.body
        for _, catalog in clusters.values()
        for document in catalog.documents.iter_by_type(CHARTER)
    } | {(document.scope, document.number): document.body for document in newest.values()}
    chosen = {scope: document.number for scope, document in newest.items()} | dict(versions)
    if not chosen.get("*"):  # The thief may have left no acceptable version.
        chosen.pop("*", None)
        yield Charter(network=signing.identity.network, version=1, at=now_ms)
    for scope, version in chosen.items():
        if not version and scope in newest:
            continue
        body = known.get((scope, version))
        if not isinstance(body, Charter):
            raise NotFoundError(
                f"neither this home nor the shared folder has charter {version} of {scope}",
                "choose another version",
            )
        if is_unreadable(body):  # Members might be able to read what the user could not review.
            body = replace(body, encrypted=None)
        yield draft_successor(body, newest[scope], now_ms)


def _draft_halts(signing: SigningSession, clusters: Clusters) -> list[Order]:
    """Return a copy of each distinct halt and unfinished pause, without its reason."""
    now_ms = signing.clock.wall_ms()
    halts = {
        (halt.scope, halt.duration_ms or 0): replace(halt, at=now_ms, reason="", encrypted=None)
        for _, catalog in clusters.values()
        for halt in catalog.effective.halts.values()
        if halt.duration_ms is None or now_ms < halt.at + halt.duration_ms
    }
    return [halts[key] for key in sorted(halts)]


def _draft_vetoes(clusters: Clusters) -> list[Decision]:
    """Return a copy of each veto, without its reason. Its proposal would otherwise take effect."""
    vetoes = {
        (body.scope, body.subject): replace(body, reason="", encrypted=None)
        for _, catalog in clusters.values()
        for document in catalog.documents.iter_by_type(DECISION)
        if isinstance(body := document.body, Decision)
        if body.decision == "deny" and "@" not in body.scope
    }
    return [vetoes[key] for key in sorted(vetoes)]


def sign_reset(signing: SigningSession, plan: ResetPlan, new_signer: Signer) -> Root:
    """Publish a plan's documents, then sign and return the root that puts them into effect.

    Args:
        signing: The steward's session, which has a root key.
        plan: The confirmed plan.
        new_signer: The steward's next key. It is the root key too, unless that is offline.
    """
    name, trust = signing.identity.name, plan.trust
    stewards = [Steward(name=name, key=new_signer.key)]
    if signing.root_signer is not None:
        stewards.append(Steward(name=get_offline_name(name), key=signing.root_signer.key))
    keys = tuple(steward.key for steward in stewards)
    now_ms = signing.clock.wall_ms()
    root = replace(
        trust.root,
        network=trust.network,
        version=trust.root.version + 1,
        prev=trust.hash,
        at=now_ms,
        stewards=tuple(stewards),
        roles=tuple(Role(role=role, keys=keys[-1:] if role == "root" else keys) for role in ROLES),
        until=None,
        keep=None,
        # A unique number keeps the documents of an interrupted reset void.
        generation=max((trust.root.generation or 0) + 1, now_ms),
    )
    next_trust = build_root_trust(trust.network, root, "")
    publish_successors(signing, plan.clusters, plan.bodies, next_trust, new_signer)
    signing.sign_all([root], new_signer)
    return root
