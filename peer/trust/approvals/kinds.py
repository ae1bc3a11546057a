"""Define a kind of approval, ask the user for one, and remember the user's decisions.

    approval = build_approval(peer, "deploy", subject=site, summary="a site waits", text=command)
    if require_approval(peer, approval):
        run(command)

An extension names its subclasses of `ApprovalKind` in its manifest's `approval_kinds`.

An ID is short, so a requester that could compute IDs could find two contents with the same one, and
swap them after the user has read the first (ASK-20). Each content therefore has a part that the
requester cannot predict. `build_approval` adds the home's secret salt for an extension's kind. The
core's kinds keep their IDs when an agent moves, so they bring their own: the random ID of a call or
a message, or the salt of the agent's home.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.home.caller import get_agent_name, require_user
from peer.home.extension_points import ExtensionPoint
from peer.home.manifest import import_member
from peer.home.processes.wakeups import wake_listeners
from peer.home.storage import state_keys
from peer.home.text import Row, format_timestamp
from peer.trust.approvals.store import Approval, ApprovalStore, DecisionOptions
from soma_protocol import canonical
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer

ID_CHARS = 8
ROUTINE_PREFIX = "the routine "  # It starts `Approval.requester` for a routine's run.
_SALT_BYTES = 16


class ApprovalKind:
    """The subjects of one kind. A subclass overrides only the methods that it needs.

    Attributes:
        is_shared: Whether the user's other machines also list and decide its open approvals.
        warnings: The lines that `decide` has added, to be shown with the outcome.
    """

    is_shared = False

    def __init__(self, peer: LocalPeer) -> None:
        self.peer = peer
        self.warnings: list[str] = []

    def list_approvals(self) -> Iterable[Approval]:
        """Return the result of `build_approval` for the present content of each subject."""
        return ()

    def list_in_effect(self) -> Iterable[Approval]:
        """Return the records on which the user's other machines act. Only core kinds have any."""
        return ()

    def decide(self, approval: Approval) -> None:
        """Apply the user's decision, outside a transaction.

        Args:
            approval: The approval, with the state `approved` or `denied`, the user's reason, and
                `is_lasting` if the approval is for good.
        """
        store_decision(self.peer, approval)

    def approve_fields(self, approval: Approval, options: DecisionOptions) -> Approval:
        """Apply the user's approval of a subject that has fields, in place of `decide`.

        Args:
            approval: As for `decide`.
            options: The user's choices, which have passed `check_options`.

        Returns:
            The approval with the corrected fields.
        """
        self.decide(approval)
        return approval

    def start_work(self) -> None:
        """Start the processes that the user's decision has made useful."""

    def release(self, approval: Approval) -> None:
        """Continue a subject whose approval was withdrawn or signed. It needs a transaction."""

    def reject(self, approval: Approval, reason: str) -> None:
        """Fail a subject that no steward will approve. Called inside a transaction."""

    def is_waiting(self, approval: Approval) -> bool:
        """Return whether the subject of a steward's approval still exists on this peer."""
        return False

    def list_vetoable(self) -> Iterable[Approval]:
        """Return the subjects that wait for no steward, but that a steward can deny."""
        return ()


APPROVAL_KINDS = ExtensionPoint[type[ApprovalKind]]("approval_kinds")
REMOTE_KIND = "remote"  # A copy of an approval that is open on another machine of the user.
RULE_KIND = "rule"  # A rule of an agent. It is never open, and denying it revokes it.
ADMISSION_KIND = "admission"  # A new agent on a machine without the steward's key.
TAKEOVER_KIND = "takeover"  # An agent whose host seems dead, on its standby.
RIVAL_KIND = "rival"  # Whether the silent machine from which an agent was taken over is off.
TEAM_KIND = "team"  # All the acceptances that the definitions of the user's agents imply.
REPORT_KIND = "report"  # A host's part of those definitions. It only travels, and is never listed.
UNUSED_KIND = "unused"  # An approved call that has not been made. Denying it revokes the approval.
DECIDED = "decided"  # The state of another machine's approval while a decision is on its way there.
_CORE_KINDS = {
    REMOTE_KIND: "peer.bus.mail.approvals:RemoteApprovals",
    ADMISSION_KIND: "peer.agents.admission:AdmissionApprovals",
    "call": "peer.agents.connections.approvals:CallApprovals",
    "holder": "peer.agents.bindings:HolderApprovals",
    "outlet": "peer.agents.turns.senders:OutletApprovals",
    "proposed_change": "peer.agents.proposals.lifecycle:ProposalApprovals",
    RIVAL_KIND: "peer.agents.connections.rivals:RivalApprovals",
    RULE_KIND: "peer.agents.connections.rule_approvals:RuleApprovals",
    "routine": "peer.agents.routines.approvals:RoutineApprovals",
    "sender": "peer.agents.turns.senders:SenderApprovals",
    TAKEOVER_KIND: "peer.agents.standby.approval:TakeoverApprovals",
    TEAM_KIND: "peer.agents.turns.senders:TeamApprovals",
    UNUSED_KIND: "peer.agents.connections.rule_approvals:UnusedApprovals",
}


def list_kind_names() -> list[str]:
    """Return the names of the core's kinds and of the extensions', without importing any."""
    return [*_CORE_KINDS, *APPROVAL_KINDS.list_names()]


def load_kind(peer: LocalPeer, name: str) -> ApprovalKind:
    """Return the kind with a name. If its extension was removed, that kind has no subjects."""
    kind = import_member(_CORE_KINDS[name]) if name in _CORE_KINDS else APPROVAL_KINDS.load(name)
    return (kind or ApprovalKind)(peer)


def load_salt(peer: LocalPeer) -> str:
    """Return the home's secret for the content of approvals, which is created on first use."""
    state = peer.home.state
    if not state.has(state_keys.APPROVAL_SALT):
        with peer.home.db.atomic(durable=True):
            if not state.has(state_keys.APPROVAL_SALT):  # Another process may have been first.
                state.put(state_keys.APPROVAL_SALT, peer.entropy.random_bytes(_SALT_BYTES).hex())
    return state.get(state_keys.APPROVAL_SALT) or ""


def hash_content(kind: str, subject: str, text: str, content: object) -> tuple[str, str]:
    """Return the ID and the digest of the approval with these arguments of `build_approval`."""
    digest = hashlib.sha256(json.dumps([kind, subject, text, content], sort_keys=True).encode())
    return canonical.encode_base32(digest.digest())[:ID_CHARS], digest.hexdigest()


def build_approval(
    peer: LocalPeer,
    kind: str,
    subject: str,
    summary: str,
    text: str,
    *,
    content: object = None,
    details: Row | None = None,
    agent: str = "",
) -> Approval:
    """Return a new approval, or the stored one for exactly this content, with its state.

    Args:
        peer: The local peer.
        kind: The kind's name in the manifest.
        subject: Distinguishes the subjects of the kind.
        summary: One line that agents may read, so it must not quote another peer.
        text: The content to show. Its first line also appears in the status and in notifications.
        content: Any JSON values besides `text` whose change needs a new decision.
        details: JSON values to store with the decision. `lasting` offers an approval for good,
            and says what that covers, such as "such calls, 10 times a day".
        agent: The name of the agent that waits, whose chat and page then show the approval.
    """
    if kind not in _CORE_KINDS:
        content = [content, load_salt(peer)]
    id, digest = hash_content(kind, subject, text, content)
    at = format_timestamp(peer.clock.wall_ms())
    new = Approval(id, kind, subject, digest, text=text, at=at, details=details or {})
    approval = next(iter(peer.home[ApprovalStore].select(id=id, kind=kind, digest=digest)), new)
    return replace(approval, summary=summary, sender=peer.name, agent=agent)


def require_approval(peer: LocalPeer, approval: Approval) -> bool:
    """Return whether the user has given an approval. If it is undecided, ask the user."""
    store = peer.home[ApprovalStore]
    if approval.state == "open" and not store.select(id=approval.id, kind=approval.kind):
        with peer.home.db.atomic():
            # The agent that asks may have moved here from a machine that cannot withdraw its copy.
            store.delete(id=approval.id, kind=REMOTE_KIND)
            if not store.select(id=approval.id):  # The user may just have decided.
                store.save(approval)
                request_update(peer)
    return approval.state == "approved"


def store_decision(peer: LocalPeer, approval: Approval) -> None:
    """Store the user's decision in place of the earlier ones about the same subject.

    Raises:
        HumanNeededError: The caller is an agent.
    """
    require_user(peer.caller, "decide an approval")
    with peer.home.db.atomic(durable=True):
        for state in ("approved", "denied"):
            peer.home[ApprovalStore].delete(
                kind=approval.kind, subject=approval.subject, state=state
            )
        peer.home[ApprovalStore].save(approval)


def request_update(peer: LocalPeer) -> None:
    """Have the service notify the user, and update the user's other machines, without delay."""
    if not peer.is_ticking:
        with peer.home.db.atomic(durable=False):
            peer.home.state.put(state_keys.TICK_REQUESTED_AT, peer.clock.wall_ms())
        wake_listeners(peer.folder)


def request_rule_update(peer: LocalPeer) -> None:
    """Have the next tick review the bindings of a host's agents, and share changed rules."""
    with peer.home.db.atomic(durable=True):
        version = peer.home.state.get(state_keys.RULES_VERSION)
        peer.home.state.put(state_keys.RULES_VERSION, version + 1)


def withdraw_obsolete_approvals(peer: LocalPeer) -> None:
    """Stop asking the user about content that no longer waits, and ask about its replacement."""
    store = peer.home[ApprovalStore]
    asked = store.list_open("user")
    # An approval of any other kind waits for the return of its extension (FORMAT-190).
    for name in sorted({approval.kind for approval in asked}.intersection(list_kind_names())):
        kind = load_kind(peer, name)
        current = {other.id: other for other in kind.list_approvals() if other.state == "open"}
        for approval in asked:
            if approval.kind != name or approval.id in current:
                continue
            with peer.home.transaction():
                store.delete(id=approval.id, kind=name, state="open")
                for other in current.values():
                    if other.subject == approval.subject:
                        require_approval(peer, other)
                kind.release(approval)


def load_digests(peer: LocalPeer, kind: str, subject: str) -> dict[str, str]:
    """Return the state of each stored digest of a subject."""
    rows = peer.home[ApprovalStore].select(kind=kind, subject=subject)
    return {row.digest: row.state for row in rows}


def record_shown(peer: LocalPeer, kind: str, subject: str, digests: Iterable[str]) -> None:
    """Replace the digests that the user last saw of a subject. An agent's reading has no effect."""
    if get_agent_name(peer.caller) or peer.caller.is_relayed:
        return
    store = peer.home[ApprovalStore]
    with peer.home.db.atomic(durable=True):
        store.delete(kind=kind, subject=subject, state="shown")
        for digest in set(digests).difference(load_digests(peer, kind, subject)):
            store.save(Approval("", kind, subject, digest, state="shown"))


def format_id(approval: Approval) -> str:
    """Return the ID that people see. A steward's approval has the start of its item's ID."""
    return approval.id[:ID_CHARS]


def restrict_to_approver(approval: Approval, name: str) -> Approval:
    """Return an approval as one of its approvers sees it (PEOPLE-4).

    It offers no rule, and does not quote another requester's message.
    """
    may_read_title = approval.requester == name or approval.requester.startswith(ROUTINE_PREFIX)
    title = approval.request_title if may_read_title else ""
    return replace(approval, request_title=title, details=approval.details | {"lasting": ""})


def has_rule_kind(approval: Approval) -> bool:
    """Return whether an approval is about a rule, here or on another host, in any state."""
    kind = approval.details.get("kind") if approval.kind == REMOTE_KIND else approval.kind
    return kind == RULE_KIND


def is_rule(approval: Approval) -> bool:
    """Return whether an approval stands for a rule that the user has not revoked."""
    return has_rule_kind(approval) and approval.state == "approved"


def suggest_decision(approval: Approval) -> str:
    """Return the next step for an open approval."""
    id = format_id(approval)
    if approval.decider == "user" or approval.message_id:
        return approval.obstacle or f"to approve it, run `peer approve {id}`"
    return f"a steward must run `peer approve {id}` on the machine that has their key"
