"""Let an agent propose a change to its instructions, and apply it once the owner has approved it.

The owner is always shown the diff against the present file, and the approval's ID covers that
version. After any change of the file, the old ID is refused and a new approval takes its place.

An approval stores the digests of the file before and after the change. The file is then replaced
in one step, so after a kill its digest tells whether that has happened (PROPOSE-3). It is written
only between turns: a new file would escape a running sandbox's protection, and would count as that
turn's work.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import PurePath

from peer.agents.definition.config import load_agent_config
from peer.agents.journal.replay import (
    find_calling_turn,
    hash_arguments,
    record_action,
    replay_action,
)
from peer.agents.peers import iter_hosted_agents, open_host
from peer.agents.turns.store import TurnStore
from peer.agents.workspace.edits import Edit, check_edit, hash_content, plan_edit, read_content
from peer.agents.workspace.store import PROPOSAL, ProposedChange, describe_proposal, list_proposals
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import format_timestamp
from peer.home.validation import check_utf8
from peer.platform.untrusted_files import replace_untrusted_file
from peer.trust.approvals.kinds import (
    ApprovalKind,
    build_approval,
    load_salt,
    request_update,
    require_approval,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.secret_screening import refuse_secrets
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

MAX_OPEN_PROPOSALS = 5


def propose_change(agent: LocalPeer, path: str, text: str, old: str = "") -> ProposedChange:
    """Store a proposal of the calling turn, or return the identical one that it has made before.

    Args:
        agent: The agent.
        path: An instruction file or a `SKILL.md` in its directory.
        text: The new text.
        old: The passage that it replaces, or "" to append the text or to create the file.

    Raises:
        UsageError: The caller is no turn, the change is not allowed, or too many are waiting.
        SecretError: The diff seems to contain a secret.
    """
    if (turn := find_calling_turn(agent)) is None:
        raise UsageError("only an agent's turn can propose a change", "edit the file yourself")
    check_utf8(path + text + old, "the change")
    if not (text.strip() or old):
        raise UsageError("the change is empty", "give a new text, an old passage or both")
    config = load_agent_config(agent.home)
    with suppress(ValueError):
        path = str(PurePath(path).relative_to(config.directory))
    edit = Edit(PurePath(path).as_posix(), text.replace("\r\n", "\n"), old.replace("\r\n", "\n"))
    arguments = list(edit)
    store = agent.home[ApprovalStore]
    with agent.home.transaction():
        if entry := replay_action(agent, turn, PROPOSAL, arguments):
            return describe_proposal(store.select(id=entry.result or "")[0])
        unfinished = list_proposals(agent, "waiting", "approved")
        id = hash_arguments(PROPOSAL, [turn.id, arguments])
        known = [*unfinished, *store.select(id=id)]
        row = next((row for row in known if row.details["edit"] == arguments), None)
        if row is None:
            if len(unfinished) >= MAX_OPEN_PROPOSALS:
                raise UsageError(
                    f"{MAX_OPEN_PROPOSALS} of your proposals are already waiting",
                    "keep this one in your notes until your owner has decided them",
                )
            diff = check_edit(config, edit).diff
            refuse_secrets(agent, f"{text}\n{old}\n{diff}", "the diff")
            at = format_timestamp(agent.clock.wall_ms())
            details = {"edit": arguments, "turn": turn.id, "failures": 0}
            row = Approval(id, PROPOSAL, id, id, text=diff, state="waiting", at=at, details=details)
            store.save(row)
        record_action(agent, turn, PROPOSAL, arguments, result=row.id, text=row.text.split("\n")[0])
    return describe_proposal(row)


def update_proposals(agent: LocalPeer) -> None:
    """Apply an agent's approved proposals, and ask its owner about the waiting ones. Idempotent."""
    _apply_approved(agent)
    if waiting := list_proposals(agent, "waiting"):
        with suppress(SomaError), open_host(agent) as host:  # The next tick tries again.
            for row in waiting:
                require_approval(host, _build_approval(host, agent, row))


def _apply_approved(agent: LocalPeer) -> None:
    if not list_proposals(agent, "approved"):
        return
    with agent.home.transaction():  # No turn can begin during it.
        if agent.home[TurnStore].get_running_turn():
            return
        for row in list_proposals(agent, "approved"):
            try:
                _write_change(agent, row)
            except UsageError as error:
                _save(agent, row, "waiting", str(error), failures=row.details["failures"] + 1)
            else:
                _save(agent, row, "applied")
                # A copy that has this outcome must have the new file too.
                agent.home.state.delete(state_keys.COPY_SCANNED_AT)


def _write_change(agent: LocalPeer, row: Approval) -> None:
    """Give a file its approved content unless it has that, or raise `UsageError`."""
    config = load_agent_config(agent.home)
    edit = Edit(*row.details["edit"])
    if hash_content(read_content(config.directory, edit.path)) == row.details["versions"][1]:
        return
    plan = check_edit(config, edit)
    if [hash_content(plan.before), hash_content(plan.after)] != row.details["versions"]:
        raise UsageError(f"{edit.path} changed after the approval", "the new diff needs another")
    replace_untrusted_file(config.directory, edit.path, plan.after.encode())


def _save(agent: LocalPeer, row: Approval, state: str, reason: str = "", **details: object) -> None:
    turn = agent.home[TurnStore].get_last_turn()
    details = row.details | details | {"decided_after": turn.id if turn else 0}
    agent.home[ApprovalStore].save(replace(row, state=state, reason=reason, details=details))


def _build_approval(host: LocalPeer, agent: LocalPeer, row: Approval) -> Approval:
    """Return the approval for a proposal, with its diff against the present file."""
    diff, versions, obstacle = row.text, [], ""
    try:
        plan = plan_edit(load_agent_config(agent.home).directory, Edit(*row.details["edit"]))
        diff, versions = plan.diff, [hash_content(plan.before), hash_content(plan.after)]
    except UsageError:
        obstacle = "the file has changed, and this no longer fits; dismiss it with --deny"
    approval = build_approval(
        host,
        PROPOSAL,
        f"{agent.name}/{row.id}",
        f"{agent.name} wants to change its instructions",
        diff,
        content=[versions, row.details["failures"], load_salt(agent)],
        details={"versions": versions},
        agent=agent.name,
    )
    origin = f"proposed in turn {row.details['turn']}; see `peer agent log {agent.name}`"
    return replace(approval, notes=tuple(filter(None, [origin, row.reason])), obstacle=obstacle)


class ProposalApprovals(ApprovalKind):
    """The changes that a peer's agents have proposed."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield an approval for each waiting proposal."""
        return (approval for _, _, approval in self._list_subjects())

    def decide(self, approval: Approval) -> None:
        """Record the decision, and write an approved change unless a turn is running.

        Raises:
            UsageError: The file is not the one that was shown, or cannot be written.
        """
        for agent, row, listed in self._list_subjects():
            if listed.id != approval.id:
                continue
            with agent.home.transaction():
                _save(agent, row, approval.state, approval.reason, **listed.details)
            with self.peer.home.transaction():
                self.peer.home[ApprovalStore].delete(id=approval.id)
            update_proposals(agent)
            request_update(agent)
            [outcome] = agent.home[ApprovalStore].select(id=row.id)
            if outcome.state == "waiting":
                raise UsageError(f"nothing was changed: {outcome.reason}")
            if outcome.state == "approved":
                self.warnings.append(f"{agent.name} is in a turn; the file is written after that")
            return
        raise UsageError("the file has changed, or this is already decided", "see `peer approve`")

    def _list_subjects(self) -> Iterator[tuple[LocalPeer, Approval, Approval]]:
        for agent in iter_hosted_agents(self.peer):
            for row in list_proposals(agent, "waiting"):
                yield agent, row, _build_approval(self.peer, agent, row)
