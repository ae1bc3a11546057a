"""Describe a document in plain language, and how it differs from its previous version.

Stewards see this text before they sign. Each document is split into statements, which are compared
with those of the previous version. A line is a `WarningLine` if it grants more than before or a
name is misleading. Only signing times, salts, generations and predecessor hashes are left out.

The functions are pure. Text from other people is reduced to one line but not escaped, so callers
must sanitize it for display.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final, NamedTuple, get_args

from peer.kernel.base.text import collapse_whitespace, format_exact_duration
from peer.kernel.item_kinds import list_item_kinds
from peer.kernel.platform.dates import MAX_TIMESTAMP_MS, format_utc
from soma_protocol.canonical import decode_base64
from soma_protocol.effect import Effect
from soma_protocol.governance.documents import (
    AGENT_ROLE_PREFIX,
    CLUSTER_RESOURCES,
    COORDINATOR_ROLE_PREFIX,
    LINK_ROLE_PREFIX,
    OWNER_ROLE,
    SQUAD_ROLE_PREFIX,
    STEWARD_ROLE,
    Budget,
    Charter,
    Decision,
    Delegation,
    KeyState,
    Member,
    Order,
    Revocation,
    Role,
    Root,
    Roster,
    Rule,
    Ticket,
)
from soma_protocol.governance.effective import RUN_EFFECT, STRICTNESS, Verdict
from soma_protocol.governance.texts import is_unreadable
from soma_protocol.governance.trust import StewardBody, get_document_scope
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.names import are_confusable, describe_scope
from soma_protocol.records import replace
from soma_protocol.signing import compute_fingerprint, format_fingerprint

Labels = Mapping[str, str]  # A readable name for each key or digest.
# Placeholders for the effects and kinds that no rule names.
_OTHER_EFFECT = "any other effect on"
_OTHER_KIND = "any other kind"
_TITLES: Final[dict[type[StewardBody], str]] = {
    Root: "stewards",
    Delegation: "stewards",
    Roster: "members",
    Charter: "charter",
}
_ROLES: Final = {
    "root": "change the stewards",
    "charter": "change goals and agent policy",
    "roster": "change the members",
    "delegation": "appoint stewards for part of the network",
    "revocation": "revoke keys",
    "order": "halt and resume peers",
    "approval": "approve and deny agents' requests",
}
_VERDICTS: Final = {
    "allowed": "allowed",
    "notice": "allowed and reported to stewards",
    "approve": "needs approval",
    "forbidden": "forbidden",
}
_STATES: Final[dict[KeyState, str]] = {
    "active": "active",
    "retired": "retired; its earlier messages stay valid",
    "compromised": "compromised; all of its signatures are invalid",
}
_MEMBER_ROLE_NOTES: Final = {
    STEWARD_ROLE: ", so it is exempt from the charter",
    OWNER_ROLE: ", so it can have machines of its own",
}
_KEY_STATES_BY_PRIVILEGE: Final[tuple[KeyState, ...]] = ("compromised", "retired", "active")


class Statement(NamedTuple):
    """One fact stated by a steward document, in a form that can be compared across versions.

    Attributes:
        key: Identifies the same fact in another version.
        label: The subject of the fact.
        text: Its value.
        allows: How much it permits: a number or a set that grows with the permission.
        detail: Extra text that is shown only if it is new or has changed.
    """

    key: tuple[object, ...]
    label: str
    text: str = ""
    allows: float | frozenset[object] = 0
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.label}: {self.text}{self.detail}" if self.text else self.label


Statements = dict[tuple[object, int], Statement]


class WarningLine(str):
    """A line of a description that must stand out when it is shown."""

    __slots__ = ()


def format_warning(text: str) -> WarningLine:
    """Mark a line of a description as a warning."""
    return WarningLine(f"WARNING: {text}")


def format_title(body: StewardBody) -> str:
    """Return a document's title, such as "members of lab, version 2"."""
    target = _describe_target(get_document_scope(body))
    if isinstance(body, Revocation | Order | Decision):
        return f"{type(body).__name__.lower()} for {target}"
    return f"{_TITLES[type(body)]} of {target}, version {body.version}"


def describe_document(
    body: StewardBody, previous: StewardBody | None = None, labels: Labels | None = None
) -> list[str]:
    """Describe a steward document in plain language, starting with a title line.

    Args:
        body: The document to describe.
        previous: The previous version. If given, only the differences are described.
        labels: Readable names for the keys and digests that the document mentions.
    """
    if isinstance(body, Revocation | Order | Decision):
        return _describe_unversioned(body, labels or {})
    title = format_title(body)
    if previous is None:
        # The first root has nothing to be compared with, so it needs no warnings.
        mark = str if isinstance(body, Root) and body.version == 1 else format_warning
        lines = [
            mark(str(statement)) if _allows_more(statement, None) else str(statement)
            for statement in _index_statements(body).values()
        ]
        return [title, *(lines or ["the document is empty"]), *_warn_about_unknown_terms(body)]
    new, old = _drop_unchanged_members(body, previous)
    lines = [
        *_diff_statements(
            _index_statements(new), _index_statements(old), is_ordered=not isinstance(body, Roster)
        ),
        *_warn_about_unknown_terms(body),
        *_warn_about_relaxed_rules(body, previous),
    ]
    lines += _warn_about_similar_names(body, previous)
    if isinstance(body, Roster) and isinstance(previous, Roster):
        lines += _describe_cluster_key(body, previous)
    return [title, *(lines or [f"no changes from version {getattr(previous, 'version', 0)}"])]


def _describe_cluster_key(new: Roster, old: Roster) -> Iterator[str]:
    """Describe a change of the cluster key, and of its holders other than by membership."""
    if new.cluster_key is None or old.cluster_key is None:
        return
    if new.cluster_key.id != old.cluster_key.id:
        yield "replaces the cluster key"
    known = {entry.key for member in new.members for entry in member.keys}
    known.update(entry.key for entry in old.cluster_key.boxes)
    for entry in new.cluster_key.boxes:
        if entry.key not in known:
            yield f"gives the cluster key to {format_key_fingerprint(entry.key)}"
    former = {entry.key for entry in old.cluster_key.boxes}
    former.difference_update(entry.key for entry in new.cluster_key.boxes)
    for member in new.members:
        if any(entry.state == "active" and entry.key in former for entry in member.keys):
            yield f"withholds the cluster key from {member.name}"


def _drop_unchanged_members(new: StewardBody, old: StewardBody) -> tuple[StewardBody, StewardBody]:
    """Remove the members that two rosters share, because formatting their keys is slow."""
    if not (isinstance(new, Roster) and isinstance(old, Roster)):
        return new, old
    before = {member.name: member for member in old.members}
    same = {member.name for member in new.members if before.get(member.name) == member}
    return (
        replace(new, members=tuple(member for member in new.members if member.name not in same)),
        replace(old, members=tuple(member for member in old.members if member.name not in same)),
    )


def describe_new_version(body: StewardBody, documents: Collection[StewardDocument]) -> list[str]:
    """Describe a document about to be signed, compared with its latest earlier version.

    Args:
        body: The document to describe.
        documents: All valid documents, which are searched for the earlier version and for names.
    """
    version = getattr(body, "version", 0)
    earlier = (
        document
        for document in documents
        if document.type == body.type
        and document.scope == get_document_scope(body)
        and 0 < document.number < version
    )
    previous = min(earlier, key=lambda document: (-document.number, document.hash), default=None)
    labels = None
    match body:
        case Revocation(key=key):
            labels = collect_labels({key}, documents)
        case Order(lifts=lifts) if lifts:
            labels = collect_labels(set(lifts), documents)
    return describe_document(body, previous.body if previous else None, labels)


def describe_admissions(signed: Roster, effective: Roster) -> Iterator[str]:
    """Describe the uses of a signed roster's tickets, given that roster with its admissions."""
    for ticket in signed.invitations:
        member = effective.get_member(ticket.name)
        if member is None or effective.get_ticket(ticket.name) is not None:
            continue
        if member.active:
            fingerprint = format_key_fingerprint(member.keys[-1].key)
            yield f"{ticket.admitter} has admitted {ticket.name} with the key {fingerprint}"
        else:
            yield format_warning(
                f"the admission of {ticket.name} is void, because {ticket.admitter} was removed "
                "or accepted the code twice"
            )


def collect_labels(wanted: set[str], documents: Iterable[StewardDocument]) -> dict[str, str]:
    """Look up readable names for some keys and digests in the documents."""
    labels: dict[str, str] = {}
    for document in documents:
        match document.body:
            case Roster(members=members, cluster=cluster):
                candidates = {
                    key.key: f"{member.name}@{cluster}" for member in members for key in member.keys
                }
            case Root(stewards=stewards) | Delegation(stewards=stewards):
                candidates = {steward.key: f"steward {steward.name}" for steward in stewards}
            case Order(order=order_type, scope=scope, reason=reason):
                candidates = {
                    document.hash: f"the {order_type} of {_describe_target(scope, reason)}"
                }
            case _:
                continue
        labels |= {name: candidates[name] for name in candidates.keys() & wanted}
    return labels


def format_key_fingerprint(key: str) -> str:
    """Format a base64 public key as the fingerprint that users compare."""
    return format_fingerprint(compute_fingerprint(decode_base64(key, 32)))


def _describe_target(scope: str, reason: str = "") -> str:
    """Describe a scope, followed by a reason if there is one."""
    target = describe_scope(scope)
    return f"{target}: {collapse_whitespace(reason)}" if reason else target


def _format_expiry(timestamp_ms: float) -> str:
    """Format an expiry time in UTC, or as "never" if it is out of range."""
    if timestamp_ms > MAX_TIMESTAMP_MS:
        return "never"
    return format_utc(int(timestamp_ms), "%Y-%m-%d %H:%M UTC")


def _describe_unversioned(body: Revocation | Order | Decision, labels: Labels) -> list[str]:
    """Describe a revocation, order or decision, which has no earlier version to compare with."""
    target = _describe_target(body.scope, body.reason)
    match body:
        case Revocation(key=key):
            owner = f" of {labels[key]}" if key in labels else ""
            return [
                f"revokes the key {format_key_fingerprint(key)}{owner} for {target}",
                "its signatures are no longer valid in that scope; this cannot be undone",
                (
                    "documents that it has signed become invalid, including revocations; its halts"
                    " and denials stay in effect, as does a charter or list of members with no"
                    " earlier version by another signer"
                ),
            ]
        case Decision(subject=request_hash, until=until):
            verb = "approves" if body.decision == "approve" else "denies"
            lines = [
                f"{verb} a request for {target}",
                f"subject: the request with hash {request_hash}",
            ]
            return lines if until is None else [*lines, f"expires: {_format_expiry(until)}"]
        case Order(order="resume", lifts=lifts):
            return [
                f"resumes {target}",
                *(f"lifts {labels.get(digest, f'the order {digest[:16]}')}" for digest in lifts),
            ]
    duration = (
        "until it is resumed"
        if body.duration_ms is None
        else f"for {format_exact_duration(body.duration_ms)}"
    )
    reason = f": {collapse_whitespace(body.reason)}" if body.reason else ""
    return [f"{body.order}s {_describe_target(body.scope)} {duration}{reason}"]


def _index_statements(body: StewardBody) -> Statements:
    """Index a document's statements by their key and, for duplicates, their occurrence."""
    seen: Counter[object] = Counter()
    indexed: Statements = {}
    for statement in _iter_statements(body):
        seen[statement.key] += 1
        indexed[statement.key, seen[statement.key]] = statement
    return indexed


def _diff_statements(
    current: Statements, previous: Statements, *, is_ordered: bool
) -> Iterator[str]:
    """Yield a line for each statement that was added, changed, removed or reordered."""
    for key, statement in current.items():
        old = previous.get(key)
        mark = format_warning if _allows_more(statement, old) else str
        if old is None:
            yield mark(f"new: {statement}")
        elif statement.text != old.text and not statement.text:
            yield mark(str(statement))
        elif statement.detail != old.detail:
            yield mark(f"changed: {statement}; before: {old.text}{old.detail}")
        elif statement.text != old.text:
            yield mark(f"changed: {statement.label}: {statement.text}; before: {old.text}")
    yield from (f"removed: {old}" for key, old in previous.items() if key not in current)
    order = [key for key in current if key in previous]
    if is_ordered and order != [key for key in previous if key in current]:
        yield "the order of the entries has changed; the first matching rule applies"


def _allows_more(statement: Statement, previous: Statement | None) -> bool:
    """Return whether a statement permits more than before."""
    old: Any = None if previous is None else previous.allows
    match statement.allows:
        case frozenset() as new:
            return not new <= (old or frozenset())
        case number:
            return old is not None and number > old


def _iter_statements(body: StewardBody) -> Iterator[Statement]:
    """Yield every statement of a root, delegation, charter or roster."""
    match body:
        case Charter():
            yield from _iter_charter_statements(body)
        case Roster(members=members, share=share):
            if body.cluster_key is not None:
                yield Statement(("cluster_key",), "has a cluster key")
            if share is not None:
                yield Statement(("share",), "the shared folder", share)
            yield from chain.from_iterable(_iter_member_statements(each, body) for each in members)
            for ticket in body.tickets or ():
                yield from _iter_ticket_statements(ticket, body)
            for link in body.linked or ():
                label = f"root of the stewards who define the members of {link.cluster}"
                yield Statement(("linked", link.cluster), label, format_fingerprint(link.root))
                if link.requires_endorsement:
                    label = f"insights from {link.cluster} reach agents only after an endorsement"
                    yield Statement(("endorsement", link.cluster), label)
            for cluster in body.unlinked or ():
                yield Statement(("unlinked", cluster), f"a link to {cluster} has been removed")
        case Root() | Delegation():
            yield from _iter_steward_statements(body)


def _iter_steward_statements(body: Root | Delegation) -> Iterator[Statement]:
    """Yield the stewards, roles, limits and expiry of a root or delegation."""
    name_counts = Counter(entry.name for entry in body.stewards)
    names = dict[str, str]()
    for steward in body.stewards:
        name = steward.name
        fingerprint = format_key_fingerprint(steward.key)
        yield Statement(
            ("steward", name), f"steward {name}", fingerprint, frozenset((steward.key,))
        )
        names[steward.key] = name if name_counts[name] == 1 else f"{name} {fingerprint}"
    roles = body.roles if isinstance(body, Root) else _list_delegated_roles(body)
    for role in roles:
        action = _ROLES.get(role.role, f"use the unknown role {role.role}")
        scope_suffix = "" if role.scope == "*" else f" for {role.scope}"
        signers = ", ".join(sorted(names.get(key, key[:8]) for key in role.keys))
        label = f"may {action}{scope_suffix}"
        yield Statement(("role", role.role, role.scope), label, signers, frozenset(role.keys))
    if isinstance(body, Delegation):
        member_limit = body.members_max
        yield Statement(
            ("members_max",), "maximum active members per cluster", f"{member_limit}", member_limit
        )
    expiry_ms = float("inf") if body.until is None else body.until
    yield Statement(("until",), "expires", _format_expiry(expiry_ms), expiry_ms)
    if isinstance(body, Root):
        yield from _iter_reset_statements(body)


def _iter_reset_statements(root: Root) -> Iterator[Statement]:
    """Yield a root's latest reset and shared folders."""
    if root.generation:
        label = "reset, which voids all earlier documents"
        yield Statement(("generation",), label, str(root.generation))
    for location in root.locations or ():
        label = f"the shared folder of {location.cluster}"
        yield Statement(("location", location.cluster), label, location.share)


def _list_delegated_roles(body: Delegation) -> list[Role]:
    """Return a delegation's roles in the form that a root uses."""
    keys = tuple(steward.key for steward in body.stewards)
    return [Role(role=role, keys=keys) for role in body.roles]


def _iter_ticket_statements(ticket: Ticket, roster: Roster) -> Iterator[Statement]:
    """Yield a ticket and the roles that it grants."""
    label, terms = f"invitation for {ticket.name}", f"{ticket.admitter} admits it"
    if ticket.pool:
        label = f"pool {ticket.name} of {ticket.size} workers"
        terms = f"{ticket.lease_ms // 60_000}-minute lease"
    elif ticket.requires_endorsement:
        label += ", whose insights need an endorsement"
    key = (ticket.name, ticket.key, f"{ticket.admitter_key} {ticket.admitter_epoch} {label}")
    yield Statement(key, label, f"{terms} until {_format_expiry(ticket.until)}", ticket.until)
    yield from _iter_role_statements(ticket.name, ticket.roles, roster)


def _iter_role_statements(name: str, roles: Iterable[str], roster: Roster) -> Iterator[Statement]:
    """Yield the roles of a member or an invited peer."""
    for role in roles:
        note = _MEMBER_ROLE_NOTES.get(role, "")
        if role.startswith(LINK_ROLE_PREFIX):
            note = f", so it forwards knowledge from {role.removeprefix(LINK_ROLE_PREFIX)}"
        elif role.startswith(COORDINATOR_ROLE_PREFIX):
            note = ", so it assigns and merges that squad's tasks"
        permission = frozenset((role,)) & {STEWARD_ROLE}
        label = f"{name} has the role {role}{note}"
        owner = role.partition("/")[2]
        if role.startswith(SQUAD_ROLE_PREFIX) and roster.is_owner(owner):
            label = f"{name} is one of {owner}'s machines, which trust each other"
        elif role.startswith(COORDINATOR_ROLE_PREFIX) and roster.is_owner(owner):
            label = f"{name} coordinates {owner}'s tasks"
        elif role.startswith(AGENT_ROLE_PREFIX):
            label = f"{name} is an agent of {owner}, and is trusted like it"
        yield Statement((name, role), label, allows=permission)


def _iter_member_statements(member: Member, roster: Roster) -> Iterator[Statement]:
    """Yield the keys, roles and ownership changes of one member."""
    name = member.name
    if not member.keys:
        yield Statement((name,), f"{name} without a key")
    for entry in member.keys:
        encryption = (
            f"; encryption key {format_key_fingerprint(entry.encryption)}"
            if entry.encryption
            else ""
        )
        label = f"{name} with the key {format_key_fingerprint(entry.key)}"
        privilege = _KEY_STATES_BY_PRIVILEGE.index(entry.state)
        yield Statement((name, entry.key), label, _STATES[entry.state], privilege, encryption)
    yield from _iter_role_statements(name, member.roles, roster)
    if member.reuse_count:
        label = f"number of times the name {name} changed owner"
        yield Statement((name, "reuse_count"), label, f"{member.reuse_count}")


def _iter_charter_statements(body: Charter) -> Iterator[Statement]:
    """Yield the goals, values, rules, budgets, votable keys and skills of a charter."""
    if is_unreadable(body):
        yield Statement(
            ("encrypted",), "goals, values and skills", f"encrypted (version {body.version})"
        )
    for goal in body.goals:
        reason = f" because {collapse_whitespace(goal.reason)}" if goal.reason else ""
        state = f" ({goal.state}{reason})" if reason or goal.state != "active" else ""
        yield Statement(
            ("goal", goal.id), f"goal {goal.id}", collapse_whitespace(goal.text) + state
        )
    yield from (
        Statement(("value", value), "value", collapse_whitespace(value)) for value in body.values
    )
    for number, rule in enumerate(body.policy, 1):
        text = (
            f"{_describe_action(rule.effect, rule.kind)}: "
            f"{_VERDICTS.get(rule.verdict, _describe_unknown_verdict(rule))}"
        )
        yield Statement((rule,), f"rule {number}", text)
    yield from (Statement((budget,), "limit", _describe_budget(budget)) for budget in body.budgets)
    for skill in body.skills or ():
        label = f"skill {skill.name} for the agents of the squad {skill.squad}"
        key = ("skill", skill.squad, skill.name)
        yield Statement(key, label, collapse_whitespace(skill.text))
    for votable in body.votable:
        label = f"the region {votable.cluster} may vote on {votable.key}"
        detail = f"each of its linked clusters has one vote (series {votable.roster})"
        if not votable.regional:
            detail = f"series {votable.roster} has no effect without regional = true"
        key = ("votable", votable.cluster, votable.key)
        yield Statement(key, label, detail, frozenset((votable.roster,)))


def _describe_unknown_verdict(rule: Rule) -> str:
    """Explain that a verdict unknown to this release is treated as forbidden."""
    return f"forbidden, because this release does not know the verdict {rule.verdict}"


def _describe_budget(budget: Budget) -> str:
    """Describe a budget's limit and period."""
    amount = f"{budget.amount:,}"
    resource = CLUSTER_RESOURCES.get(budget.resource, budget.resource)
    if resource == "money":
        amount = f"{budget.amount / 1_000_000:,.6f}".rstrip("0").rstrip(".")
    subject = resource if resource == budget.resource else f"{resource} of the whole cluster"
    return f"{subject} at most {amount} in any {format_exact_duration(budget.window_ms)}"


def _describe_action(effect: str, kinds: str) -> str:
    """Format an effect and kinds, such as `publish insight`, `send anything` or `anything`."""
    subject = "anything" if kinds == "*" else kinds
    return subject if effect == "*" else f"{effect} {subject}"


def _warn_about_unknown_terms(body: StewardBody) -> Iterator[str]:
    """Warn about rules and budgets that match nothing, such as a rule for `pubish`."""
    if not isinstance(body, Charter):
        return
    effects = {effect.name for effect in get_args(Effect)}
    terms = [(rule.effect, {"*", "forward", RUN_EFFECT, *effects}) for rule in body.policy]
    # The kind of a `run` rule is a task method, and users can define their own methods.
    terms += [
        (rule.kind, {"*", "step", *list_item_kinds()})
        for rule in body.policy
        if rule.effect != RUN_EFFECT
    ]
    terms += [
        (budget.resource, {"tokens", "money", *CLUSTER_RESOURCES, *effects})
        for budget in body.budgets
    ]
    for term in dict.fromkeys(term for term, known_terms in terms if term not in known_terms):
        yield format_warning(
            f"{term} is unknown to this release, so entries that use it have no effect"
        )


def _warn_about_similar_names(new: StewardBody, old: StewardBody) -> Iterator[str]:
    """Warn about new members whose names look like those of existing ones."""
    if isinstance(new, Roster) and isinstance(old, Roster):
        existing_names = [member.name for member in old.members]
        for name in [member.name for member in new.members if old.get_member(member.name) is None]:
            for other in [other for other in existing_names if are_confusable(name, other)]:
                yield format_warning(f"{name} looks like {other}, which is a different member")


def _warn_about_relaxed_rules(new: StewardBody, old: StewardBody) -> Iterator[str]:
    """Warn where a charter's rules and budgets, taken together, allow more than before."""
    if not isinstance(new, Charter) or not isinstance(old, Charter):
        return
    rules = (*new.policy, *old.policy)
    kinds = [*dict.fromkeys(rule.kind for rule in rules if rule.kind != "*"), _OTHER_KIND]
    effects = dict.fromkeys(rule.effect for rule in rules if rule.effect != "*")
    for effect in (*effects, _OTHER_EFFECT):
        matching = [
            [rule for rule in charter.policy if rule.effect in ("*", effect)]
            for charter in (new, old)
        ]
        relaxed: dict[tuple[Verdict, Verdict], list[str]] = {}
        for kind in kinds:
            new_verdict, old_verdict = (
                _find_verdict(charter_rules, kind) for charter_rules in matching
            )
            if STRICTNESS.index(new_verdict) < STRICTNESS.index(old_verdict):
                relaxed.setdefault((new_verdict, old_verdict), []).append(kind)
        for (new_verdict, old_verdict), relaxed_kinds in relaxed.items():
            action = _describe_action(
                effect, "*" if relaxed_kinds == kinds else ", ".join(relaxed_kinds)
            )
            yield format_warning(
                f"{action}: {_VERDICTS[new_verdict]} from now on; before: {_VERDICTS[old_verdict]}"
            )
    for limit in dict.fromkeys(old.budgets):
        if not any(_implies_limit(budget, limit) for budget in new.budgets):
            yield format_warning(f"this limit no longer applies: {_describe_budget(limit)}")


def _find_verdict(rules: Iterable[Rule], kind: str) -> Verdict:
    """Return the verdict of the first rule that matches a kind; unknown verdicts forbid."""
    name = next((rule.verdict for rule in rules if rule.kind in ("*", kind)), "allowed")
    return next((verdict for verdict in STRICTNESS if verdict == name), "forbidden")


def _implies_limit(budget: Budget, limit: Budget) -> bool:
    """Return whether staying within `budget` guarantees staying within `limit`."""
    if budget.resource != limit.resource or not budget.window_ms:
        return budget == limit
    return budget.amount * max(-(-limit.window_ms // budget.window_ms), 1) <= limit.amount
