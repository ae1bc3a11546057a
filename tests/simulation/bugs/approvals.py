"""Bugs of asking first: what goes out without a steward's yes, what holds without enough votes."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "yes-to-anything",
        "Takes a steward's yes to one thing for a yes to whatever that peer asks.",
        (
            Edit(
                "peer.governance.authorization:Authorization.get_decision",
                "said = self.decisions.get(of, ())",
                "said = [one for every in self.decisions.values() for one in every]",
            ),
        ),
        scenario="asking",
    ),
    Bug(
        "freed-by-a-charter",
        "Lets go what waits for a yes as soon as a charter asks for none any more.",
        (
            Edit(
                "peer.governance.approval_requests:_apply_decision",
                'ask.state == "open" and in_time and',
                'ask.state == "open" and (in_time or permit.verdict == "free") and',
            ),
        ),
        scenario="asking",
    ),
    Bug(
        "not-judged-again",
        "Judges what is sent when it is written, and never again before it goes.",
        (
            Edit(
                "peer.governance.approval_requests:_reevaluate_queued_item",
                "if peer.home.approvals.is_approved(item.id):",
                "if item.id:",
            ),
        ),
        scenario="asking",
    ),
    Bug(
        "answers-from-what-waits",
        "Answers questions from an insight that a new charter holds back.",
        (
            Edit(
                "peer.storage.approvals:ApprovalStore.hold_item",
                "            take_out(self._db, item)",
                "            pass",
            ),
            # The visibility check is a second defence, which would hide the first bug.
            Edit(
                "peer.storage.messages:MessageStore.find_withheld",
                "        rows = ",
                "        return set()\n        rows = ",
            ),
        ),
        scenario="asking",
    ),
    Bug(
        "half-is-enough",
        "Takes half of those who vote for two thirds of all.",
        (
            Edit(
                "soma_protocol.voting:Electorate.quorum",
                "max(-(-2 * len(self.names) // 3), 1)",
                "max(len(self.names) // 2, 1)",
            ),
        ),
        scenario="votes",
    ),
)
