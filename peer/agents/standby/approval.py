"""Ask the owner whether a standby is to take over, if it may not do so unasked (STANDBY-4).

Any machine of the owner can decide, and no steward's key is needed. The approval is bound to one
silence of the host and to the grants that it shows.
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.definition.config import decode_agent_config
from peer.agents.standby_record import Standby, list_standbys
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import (
    TAKEOVER_KIND,
    ApprovalKind,
    build_approval,
    load_salt,
    request_update,
    store_decision,
)
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import UsageError
from soma_protocol.records import replace


def build_takeover(host: LocalPeer, standby: Standby) -> Approval:
    """Return the approval for a standby whose record has a `loss`, in any state."""
    name, machine = standby.name, get_authorization(host).get_host(standby.name)
    is_revoked = machine == host.name
    event = f"{name} has lost its machine" if is_revoked else f"{machine} seems dead"
    approval = build_approval(
        host,
        TAKEOVER_KIND,
        name,
        f"{event}, and {host.name} can take over {name}",
        "\n".join([f"continue {name} on {host.name}", *standby.wider_grants]),
        content=[standby.loss, load_salt(host)],
        agent=name,
    )
    notes = [f"you are asked because {standby.reason}", *standby.obstacles]
    if not is_revoked:
        notes.append(f"its changing calls then need your approval until {machine} has stopped it")
    elif standby.wider_grants:
        notes.append(
            f"it starts paused; undo any grant that is not yours in its agent.toml on {host.name}, "
            f"and run `peer agent add {name}` and `peer agent resume {name}` there"
        )
    # The loss of a sandbox since the confirmation is among the wider grants.
    is_exposed = (
        is_revoked and not decode_agent_config(standby.confirmed.config.encode()).has_sandbox
    )
    if is_exposed:
        notes.append(
            "a chat cannot approve this: its files come from a revoked key, and would run with "
            "your rights; deny it if that key was stolen"
        )
    needs_terminal = is_exposed or bool(standby.wider_grants)
    return replace(approval, notes=tuple(notes), needs_terminal=needs_terminal)


def is_takeover_denied(host: LocalPeer, standby: Standby) -> bool:
    """Return whether the owner has denied the takeover for the present silence of the host."""
    return bool(standby.loss) and build_takeover(host, standby).state == "denied"


class TakeoverApprovals(ApprovalKind):
    """The agents whose host seems dead, and whose standby is this machine."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the approval of each such agent."""
        for standby in list_standbys(self.peer):
            if standby.loss:
                yield build_takeover(self.peer, standby)

    def decide(self, approval: Approval) -> None:
        """Store the decision, which the next tick applies if the host is still silent.

        Raises:
            UsageError: The question has ended.
        """
        if approval.id not in (each.id for each in self.list_approvals()):
            raise UsageError(
                "this takeover no longer waits for a decision", "see `peer agent list`"
            )
        store_decision(self.peer, approval)
        request_update(self.peer)
