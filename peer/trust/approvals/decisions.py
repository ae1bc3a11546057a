"""List the approvals of all kinds, find one by its ID, and apply the user's decision."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext

from peer.home import lock
from peer.home.caller import get_agent_name, require_user
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.approvals.fields import check_options
from peer.trust.approvals.kinds import (
    APPROVAL_KINDS,
    DECIDED,
    REMOTE_KIND,
    RULE_KIND,
    format_id,
    has_rule_kind,
    list_kind_names,
    load_kind,
    request_rule_update,
    request_update,
)
from peer.trust.approvals.mailbox import list_signed_approvals
from peer.trust.approvals.store import NO_OPTIONS, Approval, ApprovalStore, DecisionOptions
from peer.trust.policy import is_hidden_from_caller
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import replace

MIN_ID_CHARS = 4
_WITHHELD = "(only the user can read it)"
_OUTDATED = "this content no longer needs approval; list the open ones with `peer approve`"


def list_approvals(peer: LocalPeer) -> list[Approval]:
    """Return the open and the decided approvals of all kinds that the caller may see."""
    approvals = list_signed_approvals(peer)
    for name in list_kind_names():
        current = {approval.id: approval for approval in load_kind(peer, name).list_approvals()}
        approvals += current.values()
        approvals += [
            replace(earlier, sender=peer.name, obstacle=_OUTDATED)
            for earlier in peer.home[ApprovalStore].select(kind=name, decider="user")
            if earlier.state in ("approved", "denied") and earlier.id not in ("", *current)
        ]
    return list(_restrict_to_caller(peer, approvals))


def list_pending(peer: LocalPeer) -> list[Approval]:
    """Return the open approvals for which a person was asked. This loads only their kinds."""
    asked = {(row.kind, row.subject) for row in peer.home[ApprovalStore].list_open("user")}
    approvals = list_signed_approvals(peer, only_open=True) + [
        approval
        for name in sorted(dict(asked))
        for approval in load_kind(peer, name).list_approvals()
        if (name, approval.subject) in asked
    ]
    pending = {approval.message_id or approval.id: approval for approval in approvals}
    return [each for each in _restrict_to_caller(peer, [*pending.values()]) if each.state == "open"]


def list_in_transit(peer: LocalPeer) -> list[Approval]:
    """Return the approvals of other machines that have yet to receive this one's decision."""
    if not peer.home[ApprovalStore].select(kind=REMOTE_KIND, state=DECIDED):
        return []
    copies = load_kind(peer, REMOTE_KIND).list_approvals()
    return list(_restrict_to_caller(peer, [copy for copy in copies if copy.state == DECIDED]))


def _restrict_to_caller(peer: LocalPeer, approvals: list[Approval]) -> Iterator[Approval]:
    """Show an agent only the content of its peer's own items. Others may have written the rest."""
    is_agent = peer.caller.is_agent or get_agent_name(peer.caller)
    for approval in approvals:
        if not is_agent or (approval.kind, approval.sender) == ("item", peer.name):
            yield approval
        elif not is_hidden_from_caller(peer, approval.sender):
            hidden = replace(approval, subject="", text=_WITHHELD, notes=(), details={}, reason="")
            if approval.details.get("kind", approval.kind) in ("call", RULE_KIND):
                noun = "rule" if has_rule_kind(approval) else "call"
                hidden = replace(hidden, summary=f"a {noun} of {approval.agent}")
            yield replace(hidden, fields={}, purpose="", request_title="")


def list_rules(peer: LocalPeer) -> list[Approval]:
    """Return the rules of the user's agents. Denying one revokes it, once its host knows."""
    kinds = (load_kind(peer, name) for name in (RULE_KIND, REMOTE_KIND))
    rules = [each for kind in kinds for each in kind.list_approvals() if has_rule_kind(each)]
    return list(_restrict_to_caller(peer, rules))


def list_decidable(peer: LocalPeer) -> list[Approval]:
    """Return all approvals, and the subjects that a steward can veto."""
    vetoable = [each for kind in APPROVAL_KINDS.load_all() for each in kind(peer).list_vetoable()]
    return [*list_approvals(peer), *vetoable]


def find_approval(peer: LocalPeer, id: str) -> Approval:
    """Return the result of `select_approval` for all that a peer can decide."""
    return select_approval(list_decidable(peer), id)


def select_approval(approvals: Iterable[Approval], id: str) -> Approval:
    """Return the approval with an ID.

    The user has to give the whole ID, which stands for the content. A steward is shown the content
    before signing, so any start of the ID of the item, or of the message that asks, suffices.

    Raises:
        UsageError: The ID is too short or ambiguous.
        NotFoundError: Nothing matches, as after a change of the content.
    """
    if len(id) < MIN_ID_CHARS:
        raise UsageError(f"the id {id!r} is too short; give at least {MIN_ID_CHARS} characters")
    matches = [
        each
        for each in approvals
        if each.id.startswith(id) or (each.message_id or "").startswith(id)
    ]
    if any(each.decider == "user" and each.id != id for each in matches):
        raise UsageError(f"{id} is only the start of an ID; copy all of it from `peer approve`")
    if len(matches) > 1:
        choices = ", ".join(
            f"{each.message_id or each.id} ({each.state}: {each.summary})" for each in matches
        )
        raise UsageError(f"{id} matches several approvals; use one of these ids: {choices}")
    if not matches:
        raise NotFoundError(
            f"no approval has the ID {one_line(id, 40)}; "
            "it may be a request's, be decided already, have changed or not have arrived",
            "run `peer tick --all`, and list the current approvals with `peer approve`",
        )
    return matches[0]


def check_decision(
    approval: Approval, *, approve: bool, always: bool, options: DecisionOptions = NO_OPTIONS
) -> None:
    """Raise `UsageError` if a decision with these arguments of `decide` cannot be made."""
    if approve and approval.obstacle:
        raise UsageError(approval.obstacle)
    if always and not (approve and approval.details.get("lasting")):
        raise UsageError("this approval does not offer --always; leave that out")
    if always and approval.decided_by:
        raise UsageError("only the agent's owner can add a rule", "approve it once")
    if not approve and options != NO_OPTIONS:
        raise UsageError("a denial changes no field", "approve it, or leave out the changes")
    check_options(approval, options, always=always)


def decide(
    peer: LocalPeer,
    approval: Approval,
    *,
    approve: bool,
    reason: str = "",
    always: bool = False,
    options: DecisionOptions = NO_OPTIONS,
) -> Approval:
    """Give or deny an approval as the user, and return it with its new state.

    Args:
        peer: The local peer.
        approval: The result of `find_approval`.
        approve: False denies it, which also revokes an approval of its subject.
        reason: The explanation of a denial.
        always: Approve for good all that the approval's `details["lasting"]` describes.
        options: The corrections, and the fields that the rule of `always` leaves open.

    Raises:
        HumanNeededError: The caller is an agent.
        UsageError: The approval needs a steward's signature, can only be denied, or can only be
            approved once, or the options do not suit it.
    """
    require_user(peer.caller, "decide an approval")
    with lock_decisions(peer):
        return apply_decision(
            peer, approval, approve=approve, reason=reason, always=always, options=options
        )


def lock_decisions(peer: LocalPeer) -> AbstractContextManager[None]:
    """Return the lock that keeps a decision from another machine from overtaking a local one."""
    if peer.folder is None:
        return nullcontext()
    return lock.wait_for_lock(peer.folder, "decisions.lock", lambda: None)


def apply_decision(
    peer: LocalPeer,
    approval: Approval,
    *,
    approve: bool,
    reason: str,
    always: bool,
    options: DecisionOptions = NO_OPTIONS,
) -> Approval:
    """Do the same as `decide`, for a caller that holds `lock_decisions`."""
    if approval.decider != "user":
        raise UsageError(f"a steward has to sign this; run `peer approve {format_id(approval)}`")
    check_decision(approval, approve=approve, always=always, options=options)
    decided = replace(
        approval,
        state="approved" if approve else "denied",
        reason=reason,
        is_lasting=always or (approval.is_lasting and approval.state == "approved"),
    )
    kind = load_kind(peer, approval.kind)
    changes_rules = kind.is_shared and (always or approval.kind == RULE_KIND)
    if changes_rules:  # A kill may prevent the request below, and a tick may use up this one.
        request_rule_update(peer)
    if approve and approval.fields:
        decided = kind.approve_fields(decided, options)
    else:
        kind.decide(decided)
    kind.start_work()
    if kind.is_shared:
        request_update(peer)
    if changes_rules:
        request_rule_update(peer)
    if approval.kind == REMOTE_KIND:  # Only its host can say that it is approved or denied.
        return next((each for each in kind.list_approvals() if each.id == approval.id), approval)
    current = {(each.id, each.state): each for each in kind.list_approvals()}
    return current.get((decided.id, decided.state), replace(decided, notes=tuple(kind.warnings)))
