"""The owner, who decides approvals and repeats interrupted commands, but repairs nothing.

The owner looks at the shop and at the machines before deciding, and makes no mistake. So any
doubled call is the product's.
"""

from __future__ import annotations

from peer.agents.connections.states import compute_approval_id
from peer.agents.connections.store import CALL, StoredCall
from peer.trust.approvals.decisions import list_decidable
from peer.trust.approvals.kinds import REMOTE_KIND, RIVAL_KIND, TAKEOVER_KIND
from peer.trust.approvals.store import Approval
from tests.simulation.standbys.shop import Shop
from tests.simulation.standbys.world import AGENT, Machine, World
from tests.support import homes


def _get_kind(approval: Approval) -> str:
    return str(approval.details["kind"]) if approval.kind == REMOTE_KIND else approval.kind


class Owner:
    """The owner's decisions so far.

    Attributes:
        has_approved_takeover: Whether a takeover has been approved since the last one.
        move_target: The machine on which an unfinished `peer agent move` must be repeated.
    """

    def __init__(self, world: World, shop: Shop) -> None:
        self._world = world
        self._shop = shop
        self._decided_ids: set[str] = set()
        self._approved_calls: dict[int, str] = {}  # The id of the latest for each order.
        self.has_approved_takeover = False
        self.move_target: Machine | None = None

    def list_approvals(self, machine: Machine) -> list[Approval]:
        """Return the approvals that wait for a decision on a machine."""
        with self._world.inspect(machine) as peer:
            return [each for each in list_decidable(peer) if each.state == "open"]

    def decide_approvals(self, machine: Machine) -> None:
        """Decide those approvals on a running machine that can be decided safely."""
        for approval in self.list_approvals(machine):
            if approval.id in self._decided_ids or (verdict := self._judge(approval)) is None:
                continue
            options = () if verdict else ("--deny",)
            result = self._world.run_command(machine, "approve", approval.id, *options)
            if result.exit_code == 0:
                self._decided_ids.add(approval.id)
                outcome = "approved" if verdict else "denied"
                text = " ".join(approval.text.split())
                self._world.log(f"{_get_kind(approval)} {outcome}", f"on {machine.name}: {text}")
            else:
                self._world.log("refused decision", result.stderr.strip())

    def forget_decisions(self) -> None:
        """Decide again if asked. A decision is void if the agent has moved before it arrived."""
        self._decided_ids.clear()

    def _judge(self, approval: Approval) -> bool | None:
        """Return whether to approve, or None to wait."""
        kind = _get_kind(approval)
        if kind == TAKEOVER_KIND:
            self.has_approved_takeover = True
            return True
        if kind == CALL:
            return self._judge_call(approval)
        if kind == RIVAL_KIND:
            return self._judge_off(approval)
        self._world.report("unexpected approval", f"{approval.kind}: {approval.summary}")
        self._decided_ids.add(approval.id)
        return None

    def _judge_off(self, approval: Approval) -> bool | None:
        named = [each for each in self._world.machines if f"that {each.name} is" in approval.text]
        assert len(named) == 1, approval
        return named[0].state == "off" or None

    def _judge_call(self, approval: Approval) -> bool | None:
        hosts = self._world.list_hosts()
        for host in hosts:
            calls = self.list_open_calls(host)
            for call in calls:
                if compute_approval_id(AGENT, call) != approval.id:
                    continue
                number = int(call.call.data)
                if self._shop.refunds[number]:
                    return False
                has_rival = any(other is not host and other.state != "off" for other in hosts)
                others = [each for each in calls if each.id != call.id]
                if has_rival or any(each.id == self._approved_calls.get(number) for each in others):
                    return None
                self._approved_calls[number] = call.id
                return True
        return None

    def list_open_calls(self, host: Machine) -> list[StoredCall]:
        """Return the unfinished calls of the agent on a machine that has it."""
        with self._world.inspect(host, host.agent_folder) as agent:
            return homes.list_open_calls(agent)

    def move_agent(self, machine: Machine) -> None:
        """Move the agent to its standby, and remember to repeat a command that fails."""
        self._world.log("move begun", f"to {machine.name}")
        directory = str(machine.base / AGENT)
        result = self._world.run_command(machine, "agent", "move", AGENT, directory, "--yes")
        machine.writes_left = None
        self.move_target = machine if result.exit_code else None
        if result.exit_code:
            self._world.log("move failed", " ".join(result.stderr.split()))
        else:
            self._world.log("move", " ".join(result.stdout.split())[:100])
