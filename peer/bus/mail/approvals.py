"""Let the user decide an approval on any of their machines (ASK-21, ASK-22).

The *host* of an approval is the machine that stores it. It sends each open one of a shared kind
to the user's other machines, and tells them whenever the set of open ones changes. They list the
copies as the kind `remote`. A decision travels back as an item that the user has written in person.

The host stores the first such decision in the transaction that receives it, and applies it in a
later step of the tick. Each step can be repeated, so a kill loses nothing.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Sequence

from peer.bus.mail.send import send_items
from peer.bus.mail.updates import send_update
from peer.home.caller import get_agent_name, require_user
from peer.home.encryption.keyring import decrypt_pairwise_field
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import Row, one_line
from peer.trust.approvals.decisions import apply_decision, lock_decisions
from peer.trust.approvals.kinds import REMOTE_KIND, ApprovalKind, load_kind
from peer.trust.approvals.store import NO_OPTIONS, Approval, ApprovalStore, DecisionOptions
from peer.trust.governance.remote_members import find_encryption_key
from peer.trust.members import find_epoch, has_left, is_stolen_key
from peer.trust.policy import list_own_machines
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
from soma_protocol.records import replace

MAX_APPROVAL_BYTES = 36_000  # In base64 and with the IDs of all others, it fits into one item.
RESEND_DAYS = 7  # A message can expire while its recipient is off.
_PREVIEW_CHARS = 2_000
_ALREADY_CLOSED = (
    "it was already decided or withdrawn. If you have just replaced or restored this machine, "
    "this may be a copy of a decision that did take effect"
)
_SENT = "sent"  # The state of a copy whose decision is on its way.


class RemoteApprovals(ApprovalKind):
    """The copies of the approvals that are open on the user's other machines."""

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the copies whose host is still one of the user's machines."""
        for copy in self.peer.home[ApprovalStore].select(kind=REMOTE_KIND):
            host = copy.details["host"]
            if not _is_own_machine(self.peer, host, copy.details["key"]):
                continue
            notes, obstacle = copy.details["notes"], ""
            if copy.state == _SENT:
                effect = f"it takes effect when {host} receives it, unless another was first"
                notes = [f"your {copy.details['decision']} is sent; {effect}"]
            elif copy.details["is_cut"]:
                obstacle = f"this is only its start; to read all, run `peer approve` on {host}"
            agent, request = (copy.details.get(name, "") for name in ("agent", "request"))
            yield replace(
                copy,
                sender=host,
                agent=agent,
                request=request,
                notes=tuple(notes),
                obstacle=obstacle,
                requester=copy.details["requester"],
                purpose=copy.details["purpose"],
                fields=copy.details["fields"],
                is_correctable=copy.details["is_correctable"],
            )

    def decide(self, approval: Approval) -> None:
        """Send the decision to the approval's host."""
        self.approve_fields(approval, NO_OPTIONS)

    def approve_fields(self, approval: Approval, options: DecisionOptions) -> Approval:
        """Send the decision to the approval's host, which applies the options."""
        store = self.peer.home[ApprovalStore]
        is_approved = approval.state == "approved"

        def mark_sent() -> None:
            if not store.select(kind=REMOTE_KIND, subject=approval.subject, state="open"):
                raise UsageError(
                    "this approval is already decided",
                    f"see `peer approve --all` on {approval.sender}",
                )
            details = approval.details | {"decision": "approval" if is_approved else "denial"}
            store.save(replace(approval, state=_SENT, details=details))

        body = UserDecision(
            id=approval.id,
            digest=approval.digest,
            asked_at=approval.at,
            is_approved=is_approved,
            is_lasting=approval.is_lasting,
            reason=one_line(approval.reason, limits.line_chars_max),
            corrections=tuple(
                FieldCorrection(name=name, text=text) for name, text in options.corrections.items()
            ),
            max_fields=options.max_fields,
            any_fields=options.any_fields,
        )
        send_items(self.peer, [approval.sender], [body], priority=1, in_transaction=mark_sent)
        return approval


def decide_shown_approval(
    peer: LocalPeer, host: str, decision: UserDecision, in_transaction: Callable[[], None]
) -> Approval | None:
    """Decide a shared approval that the user has read elsewhere, even if no copy has arrived here.

    Args:
        peer: The local peer.
        host: The name of the approval's host, which is this or another of the user's machines.
        decision: The decision, which the host compares with its open approvals.
        in_transaction: Called in the transaction that queues the decision for another machine.

    Returns:
        The decided approval, or None if the decision is on its way to another machine.

    Raises:
        HumanNeededError: The caller is an agent.
        NotFoundError: The approval is known not to wait any more.
        UsageError: It can only be denied, or applying the decision has failed.
    """
    require_user(peer.caller, "decide an approval")
    store = peer.home[ApprovalStore]
    closed = f"the approval {decision.id} is already decided, has changed or was withdrawn"

    def mark_sent() -> None:
        for copy in store.select(kind=REMOTE_KIND, subject=f"{host}/{decision.id}"):
            if (copy.digest, copy.at) != (decision.digest, decision.asked_at):
                continue
            if copy.state == _SENT:
                raise NotFoundError(closed)
            noun = "approval" if decision.is_approved else "denial"
            store.save(replace(copy, state=_SENT, details=copy.details | {"decision": noun}))
        in_transaction()

    with lock_decisions(peer):
        if host != peer.name:
            send_items(peer, [host], [decision], priority=1, in_transaction=mark_sent)
            return None
        approval = _find_open_approval(peer, decision)
        if approval is None:
            raise NotFoundError(closed)
        return _apply_user_decision(peer, approval, decision)


def _apply_user_decision(peer: LocalPeer, approval: Approval, decision: UserDecision) -> Approval:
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


def share_approvals(peer: LocalPeer) -> None:
    """Queue for each of the user's other machines the changes since its last message."""
    state = peer.home.state
    names = [
        name for name in list_own_machines(peer) if not has_left(peer, peer.full_address(name))
    ]
    approvals = _list_shared_approvals(peer) if names else []
    for name in sorted({*names, *state.list_suffixes(state_keys.SHARED_APPROVALS)}):
        stamp_key = state_keys.SHARED_APPROVALS[name]
        key = find_encryption_key(peer, peer.full_address(name)) if name in names else None
        previous = state.get(stamp_key)
        epoch = find_epoch(peer, peer.full_address(name))
        context = (key, peer.signer.key, epoch, state.age_days // RESEND_DAYS)
        stamps = [_make_stamp(context, approval) for approval in approvals] if key else []
        current = " ".join(stamps) or None
        if current == previous:
            continue
        with peer.home.transaction():
            if key is not None:
                pairs = zip(approvals, stamps, strict=True)
                new = [approval for approval, stamp in pairs if stamp not in (previous or "")]
                _send_approvals(peer, name, key, new, [approval.id for approval in approvals])
            state.put_all({stamp_key: current})


def _make_stamp(context: object, approval: Approval) -> str:
    content = (context, approval.id, approval.at, approval.notes)
    return hashlib.sha256(ascii(content).encode()).hexdigest()[:16]


def _send_approvals(
    peer: LocalPeer, name: str, key: str, new: Sequence[Approval], open_ids: Sequence[str]
) -> None:
    """Queue one message for each new approval, or else one with only the IDs."""
    address = peer.full_address(name)
    pairwise_key = derive_pairwise_key(derive_decryption_key(peer.signer), key)
    described: list[OpenApproval | None] = [*map(_describe_approval, new)]
    for approval in described or [None]:
        plaintext = canonical.encode(wire.dump(OpenApprovals(ids=tuple(open_ids), new=approval)))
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
        requester=fit(approval.requester),
        purpose=fit(approval.purpose),
        fields=json.dumps(approval.fields, ensure_ascii=False) if approval.fields else "",
        is_correctable=approval.is_correctable,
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
    if audience != peer.address or not _is_own_machine(peer, name, key):
        return refusal + f"{name} is not one of your machines"
    if isinstance(item.body, UserDecision):
        if not item.head.is_by_user:
            return refusal + "only the user can decide"
        _store_decision(peer, name, item.body)
        return None
    assert isinstance(item.body, PendingApprovals)
    try:
        context = _build_context(peer, item.head.author, peer.address)
        plaintext = decrypt_pairwise_field(peer, context, item.body.ciphertext)
        if plaintext is not None:  # Otherwise the host sends it again for the new key.
            _store_copies(peer, name, key, wire.validate(OpenApprovals, plaintext, "ASK-21"))
    except (RuleError, ValueError):
        return refusal + "it is damaged"
    return None


def _store_copies(peer: LocalPeer, host: str, key: str | None, message: OpenApprovals) -> None:
    store = peer.home[ApprovalStore]
    new = message.new
    for copy in store.select(kind=REMOTE_KIND):
        is_replaced = new is not None and new.id == copy.id  # Its agent may have a new host.
        if is_replaced or (copy.details["host"] == host and copy.id not in message.ids):
            store.delete(kind=REMOTE_KIND, subject=copy.subject)
    if new is not None and not store.select(id=new.id, state="open"):
        details = {
            "host": host,
            "key": key,
            "kind": new.kind,
            "agent": new.agent,
            "request": new.request,
            "is_cut": new.is_cut,
            "requester": new.requester,
            "purpose": new.purpose,
            "fields": _decode_fields(new.fields),
            "is_correctable": new.is_correctable,
        }
        store.save(
            Approval(
                new.id,
                REMOTE_KIND,
                f"{host}/{new.id}",
                new.digest,
                new.summary,
                new.text,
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


def _store_decision(peer: LocalPeer, name: str, decision: UserDecision) -> None:
    _save_decisions(peer, [*_load_decisions(peer), {"from": name, "body": wire.dump(decision)}])
    peer.home.state.put(state_keys.TICK_REQUESTED_AT, peer.clock.wall_ms())


def apply_received_decisions(peer: LocalPeer) -> None:
    """Apply the received decisions. A tick that an agent has started leaves them to the next."""
    entries = [] if get_agent_name(peer.caller) else _load_decisions(peer)
    for index, entry in enumerate(entries):
        decision = wire.trusted(UserDecision, entry["body"])
        with lock_decisions(peer):
            if approval := _find_open_approval(peer, decision):
                with peer.home.transaction():  # After a kill, it is not reported as too late.
                    _save_decisions(peer, [entry | {"is_begun": True}, *entries[index + 1 :]])
                failure = _try_decision(peer, approval, decision)
            else:
                failure = "" if entry.get("is_begun") else _ALREADY_CLOSED
        with peer.home.transaction():
            _save_decisions(peer, entries[index + 1 :])
            if failure:
                noun = "approval" if decision.is_approved else "denial"
                text = f"Your {noun} of {decision.id} had no effect: {failure}."
                send_update(peer, peer.full_address(entry["from"]), Note(text=text))
                # That machine gets all open approvals again, which corrects its copies.
                peer.home.state.put(state_keys.SHARED_APPROVALS[entry["from"]], "outdated")


def _find_open_approval(peer: LocalPeer, decision: UserDecision) -> Approval | None:
    decided = (decision.id, decision.digest, decision.asked_at)
    approvals = _list_shared_approvals(peer)
    return next((each for each in approvals if (each.id, each.digest, each.at) == decided), None)


def _try_decision(peer: LocalPeer, approval: Approval, decision: UserDecision) -> str:
    """Apply a decision, and return the reason if it is refused."""
    try:
        _apply_user_decision(peer, approval, decision)
    except (HumanNeededError, NotFoundError, UsageError) as error:
        return error.problem
    return ""
