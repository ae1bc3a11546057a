"""Let the user decide an approval on any of their machines (ASK-21, ASK-22).

The *host* of an approval is the machine that stores it. It sends each open one of a shared kind
to the user's other machines, and tells them whenever the set of open ones changes. They list the
copies as the kind `remote`. A decision travels back as an item that the user has written in person.

The host stores the first such decision in the transaction that receives it, and applies it in a
later step of the tick. Each step can be repeated, so a kill loses nothing. It answers with a note
if the decision fails, or adds or revokes a rule.

A call's *approvers* can decide it too (PEOPLE-4). A member's machines get copies of only those that
name them. For an invited person, the machine that reads the chat signs the decision.

The rules of a host's agents travel in the same way, as a second set (ASK-23). Their copies are
never open, and lack the use of a rule, so that a call causes no message. That set also has the
records of `ApprovalKind.list_in_effect`, and a standby's reports on its readiness.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Iterator, Sequence

from peer.bus.delivery.read_heartbeats import OTHER_VERSION
from peer.bus.mail.send import send_items
from peer.bus.mail.updates import send_update
from peer.home.caller import get_agent_name, require_user
from peer.home.encryption.keyring import decrypt_pairwise_field
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import Row, format_count, one_line, truncate
from peer.trust.approvals.admissions import is_in_roster
from peer.trust.approvals.decisions import apply_decision, lock_decisions
from peer.trust.approvals.kinds import (
    ADMISSION_KIND,
    DECIDED,
    REMOTE_KIND,
    REPORT_KIND,
    RULE_KIND,
    TAKEOVER_KIND,
    TEAM_KIND,
    UNUSED_KIND,
    ApprovalKind,
    format_id,
    has_rule_kind,
    load_kind,
    request_rule_update,
    restrict_to_approver,
)
from peer.trust.approvals.presentation import escape_line
from peer.trust.approvals.store import NO_OPTIONS, Approval, ApprovalStore, DecisionOptions
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import find_encryption_key
from peer.trust.members import find_epoch, has_left, is_stolen_key
from peer.trust.people import list_joined, load_people
from peer.trust.policy import build_classifier, list_own_machines
from peer.trust.senders import SENDER_KIND
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, UsageError
from soma_protocol.file_encryption import (
    build_context,
    derive_decryption_key,
    derive_pairwise_key,
    encrypt_file,
)
from soma_protocol.messages import (
    FieldCorrection,
    Item,
    Note,
    OpenApproval,
    OpenApprovals,
    PendingApprovals,
    UserDecision,
)
from soma_protocol.records import NamedTuple, replace

MAX_APPROVAL_BYTES = 36_000  # In base64 and with the IDs of all others, it fits into one item.
RESEND_DAYS = 7  # A message can expire while its recipient is off.
_PREVIEW_CHARS = 2_000
_ALREADY_CLOSED = (
    "it was already decided or withdrawn. If you have just replaced or restored this machine, "
    "this may be a duplicate of a decision that did take effect"
)
_MAX_LINE_CHARS = 14_000  # The sentence of a rule must fit into one item.
_IN_EFFECT = "in effect"  # The stored state of a rule's copy, which is listed as `approved`.
_DETAILS = (
    "agent",
    "request",
    "request_title",
    "requester",
    "purpose",
    "is_correctable",
    "needs_terminal",
)


class RemoteApprovals(ApprovalKind):
    """The copies of the open approvals, and of the rules, on the user's other machines."""

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the copies whose host is still one of the user's machines."""
        store = self.peer.home[ApprovalStore]
        copies = [copy for copy in store.select(kind=REMOTE_KIND) if self._is_current(copy)]
        # Several hosts can ask for the team's approval, which is listed once.
        chosen = {copy.id: copy for copy in sorted(copies, key=self._rank)}
        for copy in (copy for copy in copies if chosen[copy.id] is copy):
            host = copy.details["host"]
            is_team = copy.details["kind"] == TEAM_KIND
            if is_team and store.select(kind=TEAM_KIND, id=copy.id):
                continue
            notes, obstacle = copy.details["notes"], ""
            if copy.state == DECIDED:
                notes = [copy.details["decision"]]
            elif copy.details["is_cut"]:
                command = "peer approve --all" if has_rule_kind(copy) else "peer approve"
                obstacle = f"this is only its start; to read all, run `{command}` on {host}"
            if copy.state == _IN_EFFECT and obstacle:
                notes, obstacle = [obstacle], ""
            yield replace(
                copy,
                state="approved" if copy.state == _IN_EFFECT else copy.state,
                sender=host,
                notes=tuple(notes),
                obstacle=obstacle,
                approvers=tuple(copy.details.get("approvers", ())),
                fields={} if is_team else copy.details["fields"],
                **{name: copy.details[name] for name in _DETAILS},
            )

    def _rank(self, copy: Approval) -> tuple[int, bool]:
        """Prefer the copy that is furthest along, and then one whose host can apply a decision."""
        host = self.peer.home.neighbours.all().get(copy.details["host"])
        is_alive = host is not None and host.state == "alive"
        return ("open", DECIDED, _IN_EFFECT).index(copy.state), is_alive

    def _is_current(self, copy: Approval) -> bool:
        host, kind, agent = (copy.details[name] for name in ("host", "kind", "agent"))
        if kind == REPORT_KIND or not _may_ask(self.peer, host, copy.details):
            return False
        if kind == RULE_KIND:
            return _is_hosted_by(self.peer, agent, host)
        if kind == TAKEOVER_KIND:
            member = get_authorization(self.peer).find_member(agent)
            entries = member.live_keys if member else ()
            return any(host == (entry.host or member.host) for entry in entries if member)
        if kind == ADMISSION_KIND:
            return not is_in_roster(self.peer, copy, agent, host)
        # A moved agent's new host asks again. A sender can be on any machine.
        agent_host = get_authorization(self.peer).get_host(agent)
        return agent_host in ("", host) or kind in (SENDER_KIND, TEAM_KIND)

    def decide(self, approval: Approval) -> None:
        """Send the decision to the approval's host. Approving a rule again changes nothing."""
        if not (_is_in_effect(approval) and approval.state == "approved"):
            self.approve_fields(approval, NO_OPTIONS)

    def approve_fields(self, approval: Approval, options: DecisionOptions) -> Approval:
        """Send the decision to the approval's host, which applies the options."""
        decision = build_decision(
            approval, options, approve=approval.state == "approved", always=approval.is_lasting
        )
        decision = replace(decision, reason=one_line(approval.reason, limits.line_chars_max))
        decision = replace(decision, is_from_terminal=True)  # No chat comes this way.
        try:
            _send_decision(self.peer, approval.sender, decision, lambda: None)
        except _DecidedError:
            remedy = f"see `peer approve --all` on {approval.sender}"
            raise UsageError("this approval is already decided", remedy) from None
        if approval.details["kind"] == TEAM_KIND:  # A revocation holds here at once.
            request_rule_update(self.peer)
        return approval


def _is_in_effect(copy: Approval) -> bool:
    """Return whether a copy belongs to the second set, even if its revocation is on its way."""
    return has_rule_kind(copy) or bool(copy.details.get("is_in_effect"))


def list_copies_in_effect(peer: LocalPeer, kind: str) -> list[Approval]:
    """Return the other machines' `ApprovalKind.list_in_effect`, unless it was revoked here."""
    copies = peer.home[ApprovalStore].select(kind=REMOTE_KIND, state=_IN_EFFECT)
    return [
        copy
        for copy in copies
        if copy.details["kind"] == kind and _may_ask(peer, copy.details["host"], copy.details)
    ]


def list_stranded_revocations(peer: LocalPeer) -> list[Approval]:
    """Return the copies of the rules whose revocation was sent to an agent's former host."""
    get_host = get_authorization(peer).get_host
    return [
        copy
        for copy in peer.home[ApprovalStore].select(kind=REMOTE_KIND, state=DECIDED)
        if has_rule_kind(copy) and get_host(copy.details["agent"]) != copy.details["host"]
    ]


class _DecidedError(NotFoundError):
    """This machine has already sent a decision about an approval."""


def _may_ask(peer: LocalPeer, host: str, details: Row) -> bool:
    """Return whether a copy is from the user's machine, or about a call of another user's agent."""
    if _is_own_machine(peer, host, details["key"]):
        return not details.get("is_foreign")
    return (
        bool(details.get("is_foreign"))
        and _is_other_machine(peer, host, details["key"])
        and _is_hosted_by(peer, details["agent"], host)
    )


def _is_other_machine(peer: LocalPeer, name: str, key: str | None) -> bool:
    """Return whether a key is valid for a machine of another user."""
    is_machine = build_classifier(peer).is_other_users_machine(name)
    return is_machine and not is_stolen_key(peer, peer.full_address(name), key or "")


def _is_hosted_by(peer: LocalPeer, agent: str, host: str) -> bool:
    """Return whether an agent has neither left nor moved. A lost host cannot report that."""
    is_on_host = get_authorization(peer).get_host(agent) == host
    return is_on_host and not has_left(peer, peer.full_address(agent))


def build_decision(
    approval: Approval,
    options: DecisionOptions = NO_OPTIONS,
    *,
    approve: bool,
    always: bool = False,
) -> UserDecision:
    """Return the message that decides exactly an approval. See `decide` for the arguments."""
    return UserDecision(
        id=approval.id,
        digest=approval.digest,
        asked_at=approval.at,
        is_approved=approve,
        is_lasting=always,
        corrections=tuple(
            FieldCorrection(name=name, text=text) for name, text in options.corrections.items()
        ),
        max_fields=options.max_fields,
        any_fields=options.any_fields,
    )


def _send_decision(
    peer: LocalPeer,
    host: str,
    decision: UserDecision,
    in_transaction: Callable[[], None],
    person: str = "",
) -> None:
    """Send a decision, and mark the approval's copy if this machine has one."""
    store = peer.home[ApprovalStore]

    def mark_decided() -> None:
        for copy in store.select(kind=REMOTE_KIND, subject=f"{host}/{decision.id}"):
            if not _is_about(decision, copy):
                continue
            if person and person not in copy.details["approvers"]:
                raise _make_absence_error(decision)
            if copy.state == DECIDED:
                raise _DecidedError(f"{format_id(copy)} is already decided")
            note = _describe_transit(copy, host, decision, person)
            store.save(replace(copy, state=DECIDED, details=copy.details | {"decision": note}))
        peer.home.state.put(state_keys.DECISION_SENT_AT[host], peer.clock.wall_ms())
        in_transaction()

    send_items(
        peer, [host], [decision], priority=1, in_transaction=mark_decided, from_person=person
    )
    if standby := _find_standby_of_rule(peer, host, decision):
        send_items(peer, [standby], [replace(decision, is_for_standby=True)], priority=1)


def _find_rule_copy(peer: LocalPeer, decision: UserDecision) -> Approval | None:
    """Return this machine's copy of the rule that a decision revokes, if any."""
    copies = peer.home[ApprovalStore].select(kind=REMOTE_KIND, id=decision.id)
    return next(
        (each for each in copies if has_rule_kind(each) and _is_about(decision, each)), None
    )


def _find_standby_of_rule(peer: LocalPeer, host: str, decision: UserDecision) -> str:
    """Return the third machine that would continue with a rule if its host is dead, or ""."""
    copy = _find_rule_copy(peer, decision)
    member = get_authorization(peer).find_member(copy.details["agent"]) if copy else None
    machine = member.spare.host if member and member.spare else None
    return machine if machine and machine not in (host, peer.name) else ""


def _keep_revocation(peer: LocalPeer, machine: str, decision: UserDecision) -> None:
    """Mark a rule's copy as revoked, so that a takeover leaves the rule out (STANDBY-11)."""
    copy = _find_rule_copy(peer, decision)
    if copy and machine in list_own_machines(peer):
        note = _describe_transit(copy, copy.details["host"], decision, "")
        with peer.home.transaction():
            marked = replace(copy, state=DECIDED, details=copy.details | {"decision": note})
            peer.home[ApprovalStore].save(marked)
            request_rule_update(peer)


def _make_absence_error(decision: UserDecision) -> NotFoundError:
    return NotFoundError(f"{decision.id} is already decided, has changed or was withdrawn")


def _describe_transit(copy: Approval, host: str, decision: UserDecision, person: str) -> str:
    if has_rule_kind(copy):
        return f"your revocation is on its way; the rule applies until {host} confirms in a message"
    noun = "approval" if decision.is_approved else "denial"
    if decision.corrections:
        noun += f" with {format_count(len(decision.corrections), 'correction')}"
    owner = f"{person}'s" if person else "your"
    text = f"{owner} {noun} is on its way; it takes effect when {host} receives it"
    if decision.is_lasting:
        return f"{text}, which then confirms the rule in a message"
    return f"{text}, unless another was first"


def decide_shown_approval(
    peer: LocalPeer,
    host: str,
    decision: UserDecision,
    in_transaction: Callable[[], None],
    person: str = "",
) -> Approval | None:
    """Decide a shared approval that the user has read elsewhere, even if no copy has arrived here.

    Args:
        peer: The local peer.
        host: The name of the approval's host, which is this or another of the user's machines.
        decision: The decision, which the host compares with its open approvals and its rules.
        in_transaction: Called in the transaction that queues the decision for another machine.
        person: The invited person who decides, or "" for the user.

    Returns:
        The decided approval, or None if the decision is on its way to another machine.

    Raises:
        HumanNeededError: The caller is an agent.
        NotFoundError: The approval is known not to wait any more.
        UsageError: It can only be denied, or applying the decision has failed.
    """
    require_user(peer.caller, "decide an approval")
    with lock_decisions(peer):
        if host != peer.name:
            _send_decision(peer, host, decision, in_transaction, person)
            return None
        approval = _find_subject(peer, decision, peer.name, person)
        if approval is None:
            raise _make_absence_error(decision)
        return _apply_user_decision(peer, approval, decision)


def _apply_user_decision(peer: LocalPeer, approval: Approval, decision: UserDecision) -> Approval:
    if decision.is_approved and approval.needs_terminal and not decision.is_from_terminal:
        remedy = f"run `peer approve {format_id(approval)}` at a terminal"
        raise UsageError("a chat cannot approve this", remedy)
    options = DecisionOptions(
        corrections={correction.name: correction.text for correction in decision.corrections},
        max_fields=decision.max_fields,
        any_fields=decision.any_fields,
    )
    return apply_decision(
        peer,
        approval,
        approve=decision.is_approved,
        reason=decision.reason,
        always=decision.is_lasting,
        options=options,
    )


def _is_own_machine(peer: LocalPeer, name: str, key: str | None) -> bool:
    """Return whether a key is valid for another machine of the user that has not left."""
    return (
        name in list_own_machines(peer)
        and not is_stolen_key(peer, peer.full_address(name), key or "")
        and not has_left(peer, peer.full_address(name))
    )


def _list_shared_approvals(peer: LocalPeer) -> list[Approval]:
    """Return the oldest of the local approvals that are open and shared."""
    asked = peer.home[ApprovalStore].list_open("user")
    kinds = [load_kind(peer, name) for name in sorted({row.kind for row in asked})]
    current = {
        approval.id: approval
        for kind in kinds
        if kind.is_shared
        for approval in kind.list_approvals()
    }
    approvals = [current[row.id] for row in asked if row.id in current]
    return [approval for approval in approvals if approval.state == "open"][
        : limits.open_approvals_max
    ]


def _list_in_effect(peer: LocalPeer) -> list[Approval]:
    kinds = (load_kind(peer, name) for name in (TEAM_KIND, ADMISSION_KIND))
    return [approval for kind in kinds for approval in kind.list_in_effect()]


def _list_shared_rules(peer: LocalPeer, reports: Iterable[Approval]) -> list[Approval]:
    """Return the second set, which ends with the local agents' first rules, without their use."""
    others = [*_list_in_effect(peer), *reports][: limits.open_approvals_max]
    room = limits.open_approvals_max - len(others)
    rules = list({each.id: each for each in load_kind(peer, RULE_KIND).list_approvals()}.values())
    notes = [f"to see its use, run `peer approve --all` on {peer.name}"]
    if len(rules) > room:
        notes.append(f"that machine has over {room} rules, and lists the rest")
    return [*others, *(replace(rule, notes=tuple(notes)) for rule in rules[:room])]


def share_approvals(peer: LocalPeer) -> None:
    """Queue the changes to the open approvals for the user's other machines, and approvers'."""
    _share_changes(peer, (), lists_rules=False)


def share_rules(peer: LocalPeer, reports: Iterable[Approval] = ()) -> None:
    """Queue for the user's other machines the changes to the rules and some reports. It is slow."""
    _share_changes(peer, reports, lists_rules=True)


def _share_changes(peer: LocalPeer, reports: Iterable[Approval], *, lists_rules: bool) -> None:
    state = peer.home.state
    stamp_keys = state_keys.SHARED_RULES if lists_rules else state_keys.SHARED_APPROVALS
    names = [
        name for name in list_own_machines(peer) if not has_left(peer, peer.full_address(name))
    ]
    if lists_rules:
        lists = dict.fromkeys(names, _list_shared_rules(peer, reports) if names else [])
    else:
        lists = _select_for_machines(peer, names)
    for name in sorted({*lists, *state.list_suffixes(stamp_keys)}):
        approvals = lists.get(name, [])
        listing = OpenApprovals(ids=tuple(each.id for each in approvals), lists_rules=lists_rules)
        key = find_encryption_key(peer, peer.full_address(name)) if name in lists else None
        previous = state.get(stamp_keys[name])
        epoch = find_epoch(peer, peer.full_address(name))
        # Another version may have refused the messages, so they are repeated after its upgrade.
        is_alike = name not in peer.home.problems.get_subjects(OTHER_VERSION)
        context = (key, peer.signer.key, epoch, state.age_days // RESEND_DAYS, is_alike)
        stamps = [_make_stamp(context, approval) for approval in approvals] if key else []
        current = " ".join(stamps) or None
        if current == previous:
            continue
        with peer.home.transaction():
            if key is not None:
                pairs = zip(approvals, stamps, strict=True)
                new = [approval for approval, stamp in pairs if stamp not in (previous or "")]
                _send_approvals(peer, name, key, new, listing)
            state.put_all({stamp_keys[name]: current})


def _select_for_machines(peer: LocalPeer, own_names: Sequence[str]) -> dict[str, list[Approval]]:
    """Return the open approvals that each machine may decide, which for a member may be none."""
    classifier = build_classifier(peer)
    names = get_authorization(peer).active_members
    lists: dict[str, list[Approval]] = {
        name: [] for name in names if classifier.is_other_users_machine(name)
    }
    approvals = _list_shared_approvals(peer) if own_names or lists else []
    for approval in (approval for approval in approvals if approval.approvers):
        for name, selected in lists.items():
            if approver := _find_approver(peer, approval, name):
                selected.append(replace(restrict_to_approver(approval, approver), approvers=()))
    earlier_names = peer.home.state.list_suffixes(state_keys.SHARED_APPROVALS)
    lists = {
        name: selected for name, selected in lists.items() if selected or name in earlier_names
    }
    return lists | dict.fromkeys(own_names, approvals)


def _find_approver(peer: LocalPeer, approval: Approval, machine: str) -> str:
    """Return the approver to whom another user's machine belongs, or "" (PEOPLE-8)."""
    list_machines = build_classifier(peer).list_machines_of
    taken = {person.name for person in list_joined(peer)}
    names = (name for name in approval.approvers if name not in taken)
    return next((name for name in names if machine in list_machines(name)), "")


def _make_stamp(context: object, approval: Approval) -> str:
    at = "" if has_rule_kind(approval) else approval.at
    content = (context, approval.id, at, approval.notes, *approval.approvers)
    return hashlib.sha256(ascii(content).encode()).hexdigest()[:16]


def _send_approvals(
    peer: LocalPeer, name: str, key: str, new: Sequence[Approval], listing: OpenApprovals
) -> None:
    """Queue one message for each new approval, or else one with only the IDs."""
    address = peer.full_address(name)
    pairwise_key = derive_pairwise_key(derive_decryption_key(peer.signer), key)
    described: list[OpenApproval | None] = [*map(_describe_approval, new)]
    for approval in described or [None]:
        plaintext = canonical.encode(wire.dump(replace(listing, new=approval)))
        data = encrypt_file(pairwise_key, _build_context(peer, peer.address, address), plaintext)
        send_update(peer, address, PendingApprovals(ciphertext=canonical.encode_base64(data)))


def _describe_approval(approval: Approval) -> OpenApproval:
    def fit(text: str) -> str:
        return one_line(text, limits.line_chars_max)

    lasting = approval.details.get("lasting") or ""
    text = approval.text.encode(errors="backslashreplace").decode()
    described = OpenApproval(
        id=approval.id,
        kind=approval.kind,
        digest=approval.digest,
        asked_at=approval.at,
        summary=fit(approval.summary),
        text=text,
        agent=approval.agent,
        request=approval.request,
        request_title=fit(approval.request_title),
        requester=fit(approval.requester),
        purpose=fit(approval.purpose),
        fields=json.dumps(approval.fields, ensure_ascii=False) if approval.fields else "",
        is_correctable=approval.is_correctable,
        approvers=approval.approvers,
        needs_terminal=approval.needs_terminal,
        open_fields=tuple(approval.details.get("open_fields", ())),
        lasting=lasting if fit(lasting) == lasting else "",  # A cut phrase would mislead.
        notes=tuple(map(fit, approval.notes[: limits.evidence_max])),
    )
    if len(canonical.encode(wire.dump(described))) <= MAX_APPROVAL_BYTES:
        return described
    preview = f"{text}\n{described.fields}".rstrip()[:_PREVIEW_CHARS]
    return replace(
        described, text=preview, fields="", notes=(), lasting="", is_correctable=False, is_cut=True
    )


def _build_context(peer: LocalPeer, author: str, recipient: str) -> bytes:
    label = f"{PendingApprovals.kind}/{author}/{recipient}"
    return build_context(peer.identity.network, peer.identity.cluster, label)


def receive_item(peer: LocalPeer, item: Item, audience: str) -> str | None:
    """Store another machine's approvals or decision, or return the problem. Needs a transaction."""
    name = peer.short_name(item.head.author)
    key = peer.home.messages.get(item.id).key
    refusal = f"message {item.id[:8]} about approvals is refused: "
    is_own = _is_own_machine(peer, name, key)
    if audience != peer.address or not (is_own or _is_other_machine(peer, name, key)):
        return refusal + f"{name} is not a person's machine"
    if isinstance(item.body, UserDecision):
        person = (item.head.from_person if is_own else None) or ""
        if not (
            item.head.is_by_user or (person and replace(item.head, from_person=None).is_by_user)
        ):
            return refusal + "only a person can decide"
        _store_decision(peer, name, person, item.body)
        return None
    assert isinstance(item.body, PendingApprovals)
    try:
        context = _build_context(peer, item.head.author, peer.address)
        plaintext = decrypt_pairwise_field(peer, context, item.body.ciphertext)
        if plaintext is not None:  # Otherwise the host sends it again for the new key.
            message = wire.validate(OpenApprovals, plaintext, "ASK-21")
            if not (is_own or _is_about_own_call(peer, name, message)):
                return refusal + f"{name} can ask you only about its own agents' calls"
            _store_copies(peer, name, key, message, is_foreign=not is_own)
    except RuleError, ValueError:
        return refusal + "it is damaged"
    return None


def _is_about_own_call(peer: LocalPeer, host: str, message: OpenApprovals) -> bool:
    new = message.new
    is_call = new is None or (new.kind == "call" and _is_hosted_by(peer, new.agent, host))
    return is_call and not message.lists_rules


def _store_copies(
    peer: LocalPeer, host: str, key: str | None, message: OpenApprovals, *, is_foreign: bool
) -> None:
    store = peer.home[ApprovalStore]
    new = message.new
    if new is not None and is_foreign:
        # Another user's machine must neither displace a copy, nor pass for one of the user's.
        is_taken = any(each.details.get("agent") != new.agent for each in store.select(id=new.id))
        note = f"{new.agent} is not your agent; {host} asks you as one of its approvers"
        new = (
            None
            if is_taken or new.id not in message.ids
            else replace(new, approvers=(), lasting="", notes=(note, *new.notes))
        )
    is_common = new is not None and new.kind == TEAM_KIND  # Each host has its own, with one ID.
    left_over = list_stranded_revocations(peer)
    for copy in (each for each in store.select(kind=REMOTE_KIND) if each not in left_over):
        # Its agent may have a new host.
        is_replaced = new is not None and new.id == copy.id and not is_common
        is_covered = copy.details["host"] == host and _is_in_effect(copy) == message.lists_rules
        if is_replaced or (is_covered and copy.id not in message.ids):
            store.delete(kind=REMOTE_KIND, subject=copy.subject)
    if message.lists_rules:
        request_rule_update(peer)  # This machine may have to act on the set.
    if new is not None and (is_common or not store.select(id=new.id, state="open")):
        details = {
            name: getattr(new, name) for name in (*_DETAILS, "kind", "is_cut", "open_fields")
        }
        details |= {"host": host, "key": key, "fields": _decode_fields(new.fields)}
        details |= {"approvers": list(new.approvers), "is_foreign": is_foreign}
        details |= {"is_in_effect": message.lists_rules}
        store.save(
            Approval(
                new.id,
                REMOTE_KIND,
                f"{host}/{new.id}",
                new.digest,
                new.summary,
                new.text,
                state=_IN_EFFECT if message.lists_rules or new.kind == RULE_KIND else "open",
                at=new.asked_at,
                details=details | {"lasting": new.lasting, "notes": list(new.notes)},
            )
        )


def _decode_fields(text: str) -> Row:
    """Return the fields of an `OpenApproval`, or raise `ValueError`."""
    try:
        fields = json.loads(text or "{}")
    except RecursionError:
        fields = None
    if not isinstance(fields, dict):
        raise ValueError("the fields are not an object")
    return fields


def _load_decisions(peer: LocalPeer) -> list[Row]:
    """Return the decisions that wait to be applied, in the order of their arrival."""
    return list(canonical.decode(peer.home.state.get(state_keys.RECEIVED_DECISIONS) or b"[]"))


def _save_decisions(peer: LocalPeer, entries: Sequence[Row]) -> None:
    data = canonical.encode(list(entries)) if entries else None
    peer.home.state.put_all({state_keys.RECEIVED_DECISIONS: data})


def _store_decision(peer: LocalPeer, name: str, person: str, decision: UserDecision) -> None:
    entry = {"from": name, "person": person, "body": wire.dump(decision)}
    _save_decisions(peer, [*_load_decisions(peer), entry])
    peer.home.state.put(state_keys.TICK_REQUESTED_AT, peer.clock.wall_ms())


def apply_received_decisions(peer: LocalPeer) -> None:
    """Apply the received decisions. A tick that an agent has started leaves them to the next."""
    entries = [] if get_agent_name(peer.caller) else _load_decisions(peer)
    for index, entry in enumerate(entries):
        decision = wire.trusted(UserDecision, entry["body"])
        person = entry.get("person", "")
        with lock_decisions(peer):
            if approval := _find_subject(peer, decision, entry["from"], person):
                with peer.home.transaction():  # After a kill, it is not reported as too late.
                    marks = {"is_begun": True, "is_rule": has_rule_kind(approval)}
                    _save_decisions(peer, [entry | marks, *entries[index + 1 :]])
                report = _try_decision(peer, approval, decision)
            elif decision.is_for_standby and not person:
                _keep_revocation(peer, entry["from"], decision)
                report = _Report("")
            elif entry.get("is_begun"):
                report = _Report(_describe_interruption(peer, decision, entry))
            else:
                report = _report_failure(decision, _ALREADY_CLOSED)
        with peer.home.transaction():
            _save_decisions(peer, entries[index + 1 :])
            if report.text:
                send_update(
                    peer, peer.full_address(entry["from"]), Note(text=report.text), to_person=person
                )
            if report.is_failure:  # That machine gets all copies again, which corrects them.
                peer.home.state.put(state_keys.SHARED_APPROVALS[entry["from"]], "outdated")
            if (
                report.is_failure
                and not decision.is_approved
                and entry["from"] in list_own_machines(peer)
            ):
                peer.home.state.put(state_keys.SHARED_RULES[entry["from"]], "outdated")
            if report.text:
                request_rule_update(peer)


class _Report(NamedTuple):
    """The note for the machine that has sent a decision, or "" if it needs none."""

    text: str
    is_failure: bool = False


def _is_about(decision: UserDecision, approval: Approval) -> bool:
    """Return whether a decision names an approval. A rule has no time, and can only be denied."""
    if (approval.id, approval.digest) != (decision.id, decision.digest):
        return False
    return not decision.is_approved if has_rule_kind(approval) else approval.at == decision.asked_at


def _find_subject(
    peer: LocalPeer, decision: UserDecision, machine: str, person: str
) -> Approval | None:
    """Return the open approval or the rule that a decision is about, if its maker may decide it.

    Args:
        peer: The host.
        decision: The decision.
        machine: The short name of the machine that has signed it.
        person: The invited person for whom one of the user's machines has signed it, or "".
    """
    candidates = _list_shared_approvals(peer)
    if not decision.is_approved:
        candidates += load_kind(peer, RULE_KIND).list_approvals()
        candidates += load_kind(peer, UNUSED_KIND).list_in_effect()
        revocable = (each for each in _list_in_effect(peer) if each.state == "approved")
        candidates += (replace(each, fields={}) for each in revocable)
    approval = next((each for each in candidates if _is_about(decision, each)), None)
    is_takeover = approval is not None and approval.kind == TAKEOVER_KIND and machine != peer.name
    if approval and is_takeover and machine == get_authorization(peer).get_host(approval.agent):
        return None  # The host has written the copy, and its thief would confirm its grants.
    is_own = machine in (peer.name, *list_own_machines(peer))
    if approval is None or (is_own and not person):
        return approval
    approver = person if is_own else _find_approver(peer, approval, machine)
    invitation = load_people(peer).get(person)
    if approver not in approval.approvers or (invitation and invitation.state != "joined"):
        return None
    return replace(approval, decided_by=approver)


def _try_decision(peer: LocalPeer, approval: Approval, decision: UserDecision) -> _Report:
    try:
        decided = _apply_user_decision(peer, approval, decision)
    except (HumanNeededError, NotFoundError, UsageError) as error:
        advice = "To decide again, run `peer approve`, or send /approve in the chat"
        return _report_failure(decision, f"{error}. {advice}")
    changes_rules = decision.is_lasting or has_rule_kind(approval)
    return _Report(describe_outcome(decided) if changes_rules else "")


def _report_failure(decision: UserDecision, reason: str) -> _Report:
    noun = "approval" if decision.is_approved else "denial"
    return _Report(f"Your {noun} of {decision.id} had no effect: {reason}.", True)


def _describe_interruption(peer: LocalPeer, decision: UserDecision, entry: Row) -> str:
    """Stand in for the confirmation of a rule, which a kill has lost."""
    if not (decision.is_lasting or entry.get("is_rule")):
        return ""
    return (
        f"{peer.name} restarted as it applied your decision about {decision.id}. "
        "To see the present rules, run `peer approve --all`, or send /rules in the chat."
    )


def describe_outcome(decided: Approval) -> str:
    """Return the lines that confirm a decision, with any new rule. No call is sent by then."""
    if has_rule_kind(decided):
        lines = [f"Revoked the rule {format_id(decided)} of {decided.agent}: {decided.text}"]
    else:
        lines = [f"{decided.state.capitalize()} {format_id(decided)}: {decided.summary}"]
    lines += decided.notes
    if decided.is_lasting and decided.fields:
        lines.append("in a chat, /rules lists and revokes rules")
    return "\n".join(truncate(escape_line(line), _MAX_LINE_CHARS) for line in lines)
