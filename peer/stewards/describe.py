"""What a steward is about to sign, in plain words: what it says, and how that differs from before.

Each document is taken apart into statements, and compared with the version before one by one. A
line begins with WARNING where more is allowed than before, or a name misleads. Nothing is left out
but times of signing, salts and hashes of former versions. Pure. Texts of others stand in a line as
they are, on that one line: whoever shows it makes it harmless.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final, NamedTuple, get_args

from peer.core.validation import UNITS_MS
from soma_protocol.canonical import decode_base64
from soma_protocol.effect import Effect
from soma_protocol.governance.documents import (
    INVITED_ROLE,
    LINK_ROLE_PREFIX,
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
)
from soma_protocol.governance.effective import RUN_EFFECT, STRICTNESS, Verdict
from soma_protocol.governance.trust import StewardBody, get_document_scope
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.messages import BODY_TYPES_BY_KIND
from soma_protocol.names import are_confusable, describe_scope
from soma_protocol.signing import compute_fingerprint, format_fingerprint

WARNING: Final = "WARNING: "
Labels = Mapping[str, str]  # a key or a digest → what it is, as people say it
# These stand for all that no rule names.
_OTHER_EFFECT = "any other effect on"
_OTHER_KIND = "any other kind"
_MAX_TIMESTAMP_MS = 253_402_300_799_000  # the last second of the year 9999
_TITLES: Final[dict[type[StewardBody], str]] = {
    Root: "stewards",
    Delegation: "stewards",
    Roster: "members",
    Charter: "charter",
}
_ROLES: Final = {
    "root": "change who the stewards are",
    "charter": "change goals, and what agents may do",
    "roster": "change who is a member",
    "delegation": "name stewards for a part of the network",
    "revocation": "withdraw keys",
    "order": "resume what is halted (any one of them can halt)",
    "approval": "approve what agents ask for (any one of them can deny it)",
}
_VERDICTS: Final = {
    "free": "allowed",
    "notice": "allowed, and stewards are told",
    "approve": "needs approval",
    "forbidden": "forbidden",
}
_STATES: Final[dict[KeyState, str]] = {
    "active": "active",
    "retired": "retired; messages that it signed are still read",
    "compromised": "compromised; nothing that it signed counts any more",
}
_MEMBER_ROLE_NOTES: Final = {
    STEWARD_ROLE: ", so no charter binds it",  # a person's mailbox
    INVITED_ROLE: ": its first key comes in a code",
}
_KEY_STATES_BY_PRIVILEGE: Final[tuple[KeyState, ...]] = ("compromised", "retired", "active")


class Statement(NamedTuple):
    """One thing that a document says; `place` finds it in another version.

    `allows`: a number, or a set, that is larger where more is allowed; or how many of which keys
    are enough. `detail` is said where it is new or has changed.
    """

    key: tuple[object, ...]
    label: str
    text: str = ""
    allows: float | frozenset[object] | tuple[int, frozenset[str]] = 0
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.label}: {self.text}{self.detail}" if self.text else self.label


Statements = dict[tuple[object, int], Statement]


def format_title(body: StewardBody) -> str:
    """What a document is called: "members of lab, version 2", "order for the whole network"."""
    whom = _describe_target(get_document_scope(body))
    if isinstance(body, Revocation | Order | Decision):
        return f"{type(body).__name__.lower()} for {whom}"
    return f"{_TITLES[type(body)]} of {whom}, version {body.version}"


def describe_document(
    body: StewardBody, previous: StewardBody | None = None, labels: Labels | None = None
) -> list[str]:
    """Lines for whoever signs `body`; `former` is the last version of its type and scope, if any.

    `named` says what keys and digests stand for.
    """
    if isinstance(body, Revocation | Order | Decision):
        return _describe_unversioned(body, labels or {})
    head = format_title(body)
    now = _index_statements(body)
    if previous is None:
        first = isinstance(body, Root) and body.version == 1  # there was nobody who allowed less
        lines = [f"{_get_warning_prefix(one, None) * (not first)}{one}" for one in now.values()]
        return [head, *(lines or ["it says nothing yet"]), *_warn_about_unknown_terms(body)]
    lines = [
        *_diff_statements(now, _index_statements(previous)),
        *_warn_about_unknown_terms(body),
        *_warn_about_relaxed_rules(body, previous),
    ]
    lines += _warn_about_similar_names(body, previous)
    return [head, *(lines or [f"it says the same as version {getattr(previous, 'version', 0)}"])]


def describe_new_version(
    body: StewardBody,
    documents: Collection[StewardDocument],
    extra_documents: Collection[StewardDocument] = (),
    labels: Labels | None = None,
) -> list[str]:
    """`describe` a body that is about to be signed over these documents, all that are valid.

    `named`: what the hashes stand for that decisions name.
    """
    below = getattr(body, "version", 0)
    before = (
        one
        for one in chain(documents, extra_documents)
        if one.type == body.type
        and one.scope == get_document_scope(body)
        and 0 < one.number < below
    )
    former = min(before, key=lambda one: (-one.number, one.digest), default=None)
    match body:
        case Revocation(key=key):
            labels = _collect_labels({key}, chain(documents, extra_documents))
        case Order(lifts=lifts) if lifts:
            labels = _collect_labels(set(lifts), chain(documents, extra_documents))
    return describe_document(body, former.body if former else None, labels)


def _collect_labels(wanted: set[str], documents: Iterable[StewardDocument]) -> dict[str, str]:
    """What these keys and digests stand for, as far as documents say it."""
    found: dict[str, str] = {}
    for document in documents:
        match document.body:
            case Roster(members=members, cluster=cluster):
                said = {key.key: f"{one.name}@{cluster}" for one in members for key in one.keys}
            case Root(stewards=stewards) | Delegation(stewards=stewards):
                said = {steward.key: f"steward {steward.name}" for steward in stewards}
            case Order(order=word, scope=scope, because=because):
                said = {document.digest: f"the {word} of {_describe_target(scope, because)}"}
            case _:
                continue
        found |= {name: said[name] for name in said.keys() & wanted}
    return found


def format_key_fingerprint(key: str) -> str:
    """A key as people compare it."""
    return format_fingerprint(compute_fingerprint(decode_base64(key, 32)))


def one_line(text: str) -> str:
    """A text without line breaks and heaps of spaces."""
    return " ".join(text.split())


def _describe_target(scope: str, reason: str = "") -> str:
    whom = describe_scope(scope)
    return f"{whom}: {one_line(reason)}" if reason else whom


def _format_expiry(timestamp_ms: float) -> str:
    if timestamp_ms > _MAX_TIMESTAMP_MS:
        return "never"
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(timestamp_ms // 1000))


def format_exact_duration(duration_ms: int) -> str:
    """A time, exactly: `1h`, `90m`, `1500ms`."""
    units = reversed(UNITS_MS.items())
    name, size = next(
        (unit for unit in units if duration_ms and duration_ms % unit[1] == 0), ("ms", 1)
    )
    return f"{duration_ms // size}{name}"


def _describe_unversioned(body: Revocation | Order | Decision, labels: Labels) -> list[str]:
    """What has no version and is compared with nothing."""
    whom = _describe_target(body.scope, body.because)
    match body:
        case Revocation(key=key):
            whose = f" of {labels[key]}" if key in labels else ""
            return [
                f"revokes the key {format_key_fingerprint(key)}{whose} for {whom}",
                "nothing that it signs counts there any more; this cannot be undone",
                "what it signed as a steward falls, its revocations too;"
                " halts and denials stay in force, and so does a charter or a list of members that"
                " has no earlier version by somebody else",
            ]
        case Decision(of=of, until=until):
            does = "approves" if body.decision == "approve" else "denies"
            said = [f"{does} for {whom}", f"it is {labels.get(of, f'what has the hash {of}')}"]
            return said if until is None else [*said, f"it ends: {_format_expiry(until)}"]
        case Order(order="resume", lifts=lifts):
            return [
                f"resumes {whom}",
                *(f"lifts {labels.get(digest, f'the order {digest[:16]}')}" for digest in lifts),
            ]
    long = (
        "until stewards let it go on"
        if body.ms is None
        else f"for {format_exact_duration(body.ms)}"
    )
    because = f": {one_line(body.because)}" if body.because else ""
    return [f"{body.order}s {_describe_target(body.scope)} {long}{because}"]


# ---------------------------------------------------------------------------------- comparing


def _index_statements(body: StewardBody) -> Statements:
    """What a document says; what stands twice in one place is told apart by its number."""
    seen: Counter[object] = Counter()
    found: Statements = {}
    for one in _iter_statements(body):
        seen[one.key] += 1
        found[one.key, seen[one.key]] = one
    return found


def _diff_statements(current: Statements, previous: Statements) -> Iterator[str]:
    for place, one in current.items():
        was = previous.get(place)
        if was is None:
            yield f"{_get_warning_prefix(one, was)}new: {one}"
        elif one.text != was.text and not one.text:
            yield f"{_get_warning_prefix(one, was)}{one}"
        elif one.detail != was.detail:
            yield f"{_get_warning_prefix(one, was)}changed: {one}; before: {was.text}{was.detail}"
        elif one.text != was.text:
            yield f"{_get_warning_prefix(one, was)}changed: {one.label}: {one.text}; before: {was.text}"
    yield from (f"gone: {was}" for place, was in previous.items() if place not in current)
    if [place for place in current if place in previous] != [
        place for place in previous if place in current
    ]:
        yield "some of it stands in another order; of several rules that fit the first holds"


def _get_warning_prefix(statement: Statement, previous: Statement | None) -> str:
    """WARNING where a statement allows more than it did."""
    old: Any = None if previous is None else previous.allows
    match statement.allows:
        case (threshold, keys):
            # Whether enough can sign together of whom too few could before.
            more = old is None or threshold - len(keys - old[1]) < old[0]
        case frozenset() as new:
            more = not new <= (old or frozenset())
        case number:
            more = old is not None and number > old
    return WARNING if more else ""


def _iter_statements(body: StewardBody) -> Iterator[Statement]:
    """Everything that a document with a version says."""
    match body:
        case Charter():
            yield from _iter_charter_statements(body)
        case Roster(members=members, share=share):
            if share is not None:
                yield Statement(("share",), "the shared folder", share)
            yield from chain.from_iterable(map(_iter_member_statements, members))
            for one in body.linked or ():
                label = f"who belongs to {one.cluster} its own stewards say; their root is"
                yield Statement(("linked", one.cluster), label, format_fingerprint(one.root))
        case Root() | Delegation():
            yield from _iter_steward_statements(body)


def _iter_steward_statements(body: Root | Delegation) -> Iterator[Statement]:
    many = Counter(one.name for one in body.stewards)
    names = dict[str, str]()
    for steward in body.stewards:
        name = steward.name
        shown = format_key_fingerprint(steward.key)
        yield Statement(("steward", name), f"steward {name}", shown, frozenset((steward.key,)))
        names[steward.key] = name if many[name] == 1 else f"{name} {shown}"
    roles = body.roles if isinstance(body, Root) else _list_delegated_roles(body)
    for role in roles:
        may = _ROLES.get(role.role, f"do what this version does not know: {role.role}")
        where = "" if role.scope == "*" else f" for {role.scope}"
        all_ = ", ".join(sorted(names.get(key, key[:8]) for key in role.keys))
        who = f"{role.threshold} of {all_} must sign"
        enough = (role.threshold, frozenset(role.keys))
        yield Statement(("role", role.role, role.scope), f"to {may}{where}", who, enough)
    if isinstance(body, Delegation):
        most = body.members_max
        yield Statement(("most",), "active members of each cluster, at most", f"{most}", most)
    end = float("inf") if body.until is None else body.until
    yield Statement(("end",), "it ends", _format_expiry(end), end)
    for digest in (body.disowned or ()) if isinstance(body, Root) else ():
        yield Statement(("disowned", digest), "disowned, and never signed again", digest[:16])


def _list_delegated_roles(body: Delegation) -> list[Role]:
    keys = tuple(steward.key for steward in body.stewards)
    return [Role(role=role, keys=keys, threshold=body.threshold) for role in body.roles]


def _iter_member_statements(member: Member) -> Iterator[Statement]:
    name = member.name
    if not member.keys:
        yield Statement((name,), f"{name} without a key")
    for known in member.keys:
        encryption = (
            f"; encryption key {format_key_fingerprint(known.encryption)}"
            if known.encryption
            else ""
        )
        label = f"{name} with the key {format_key_fingerprint(known.key)}"
        safe = _KEY_STATES_BY_PRIVILEGE.index(known.state)
        if known.state == "compromised" and member.is_invitation_key(
            known.key
        ):  # by nobody's fault
            said = f"{name}: the key in its code counts no more"
            yield Statement((name, known.key), said, allows=safe)
            continue
        yield Statement((name, known.key), label, _STATES[known.state], safe, encryption)
    for role in member.roles:
        free = _MEMBER_ROLE_NOTES.get(role, "")
        if role.startswith(LINK_ROLE_PREFIX):
            free = f", so it brings knowledge from {role.removeprefix(LINK_ROLE_PREFIX)}"
        right = frozenset((role,)) & {STEWARD_ROLE}
        yield Statement((name, role), f"{name} has the role {role}{free}", allows=right)
    if member.reused:
        label = f"times that the name {name} got another holder"
        yield Statement((name, "reused"), label, f"{member.reused}")


def _iter_charter_statements(body: Charter) -> Iterator[Statement]:
    for goal in body.goals:
        why = f" because {one_line(goal.because)}" if goal.because else ""
        state = f" ({goal.state}{why})" if why or goal.state != "active" else ""
        yield Statement(("goal", goal.id), f"goal {goal.id}", one_line(goal.text) + state)
    yield from (Statement(("value", value), "value", one_line(value)) for value in body.values)
    for number, rule in enumerate(body.policy, 1):
        said = f"{_describe_action(rule.effect, rule.kind)}: {_VERDICTS.get(rule.verdict, _describe_unknown_verdict(rule))}"
        yield Statement((rule,), f"rule {number}", said)
    yield from (Statement((budget,), "limit", _describe_budget(budget)) for budget in body.budgets)
    for one in body.votable:
        label = f"the peers of {one.cluster} may vote on {one.key}"
        voters = frozenset((one.roster,))
        place = ("votable", one.cluster, one.key)
        yield Statement(place, label, f"by its members of version {one.roster}", voters)


def _describe_unknown_verdict(rule: Rule) -> str:
    return f"forbidden, because this version does not know the verdict {rule.verdict}"


def _describe_budget(budget: Budget) -> str:
    amount = f"{budget.amount:,}"
    if budget.what == "money":
        amount = f"{budget.amount / 1_000_000:,.6f}".rstrip("0").rstrip(".")
    return f"{budget.what} at most {amount} in any {format_exact_duration(budget.ms)}"


# ---------------------------------------------------------------------------- what is wider


def _describe_action(effect: str, kinds: str) -> str:
    """`publish insight`, `send anything`, `anything`."""
    thing = "anything" if kinds == "*" else kinds
    return thing if effect == "*" else f"{effect} {thing}"


def _warn_about_unknown_terms(body: StewardBody) -> Iterator[str]:
    """What binds nothing that this version knows: a rule on `pubish` forbids nothing."""
    if not isinstance(body, Charter):
        return
    effects = {effect.name for effect in get_args(Effect)}
    words = [(rule.effect, {"*", "carry", RUN_EFFECT, *effects}) for rule in body.policy]
    # What runs has a method instead, and owners name methods as they like.
    words += [
        (rule.kind, {"*", *BODY_TYPES_BY_KIND}) for rule in body.policy if rule.effect != RUN_EFFECT
    ]
    words += [(budget.what, {"tokens", "money", *effects}) for budget in body.budgets]
    for word in dict.fromkeys(word for word, known in words if word not in known):
        yield f"{WARNING}what is said of {word} binds nothing: this version knows no {word}"


def _warn_about_similar_names(new: StewardBody, old: StewardBody) -> Iterator[str]:
    """Newcomers whom people will take for somebody else."""
    if isinstance(new, Roster) and isinstance(old, Roster):
        known = [member.name for member in old.members]
        for name in [one.name for one in new.members if old.get_member(one.name) is None]:
            for other in [other for other in known if are_confusable(name, other)]:
                yield f"{WARNING}{name} looks like {other}, who is another member"


def _warn_about_relaxed_rules(new: StewardBody, old: StewardBody) -> Iterator[str]:
    """Where the rules and limits of a charter, taken together, allow agents more than before."""
    if not isinstance(new, Charter) or not isinstance(old, Charter):
        return
    rules = (*new.policy, *old.policy)
    kinds = [*dict.fromkeys(rule.kind for rule in rules if rule.kind != "*"), _OTHER_KIND]
    effects = dict.fromkeys(rule.effect for rule in rules if rule.effect != "*")
    for effect in (*effects, _OTHER_EFFECT):
        fitting = [[r for r in one.policy if r.effect in ("*", effect)] for one in (new, old)]
        found: dict[tuple[Verdict, Verdict], list[str]] = {}
        for kind in kinds:
            now, before = (_find_verdict(some, kind) for some in fitting)
            if STRICTNESS.index(now) < STRICTNESS.index(before):
                found.setdefault((now, before), []).append(kind)
        for (now, before), freed in found.items():
            deed = _describe_action(effect, "*" if freed == kinds else ", ".join(freed))
            yield f"{WARNING}{deed}: {_VERDICTS[now]} from now on; before: {_VERDICTS[before]}"
    for limit in dict.fromkeys(old.budgets):
        if not any(_implies_limit(budget, limit) for budget in new.budgets):
            yield f"{WARNING}this limit holds no more: {_describe_budget(limit)}"


def _find_verdict(rules: Iterable[Rule], kind: str) -> Verdict:
    """What the first rule for a kind says; a word that is not known forbids."""
    word = next((rule.verdict for rule in rules if rule.kind in ("*", kind)), "free")
    return next((verdict for verdict in STRICTNESS if verdict == word), "forbidden")


def _implies_limit(budget: Budget, limit: Budget) -> bool:
    """Whether who keeps a budget cannot exceed a limit."""
    if budget.what != limit.what or not budget.ms:
        return budget == limit
    return budget.amount * max(-(-limit.ms // budget.ms), 1) <= limit.amount
