"""Planted bugs in approvals: sending without approval."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "approval-covers-all-requests",
        "Treats the approval of one request as approval of all requests from that peer.",
        (
            Edit(
                "peer.trust.governance.authorization:Authorization.get_decision",
                "decisions = self.decisions.get(request_hash, ())",
                "decisions = [entry for group in self.decisions.values() for entry in group]",
            ),
        ),
        scenario="approvals",
    ),
    Bug(
        "charter-change-releases-held-items",
        "Releases held items after any change, even if the charter still requires it.",
        (
            Edit(
                "peer.trust.approvals.signed:_apply_decision",
                'evaluation.verdict != "approve"',
                "True",
            ),
        ),
        scenario="approvals",
    ),
    Bug(
        "policy-not-rechecked",
        "Checks policy when an item is queued, but not again before it is sent.",
        (
            Edit(
                "peer.trust.approvals.signed:reevaluate_queued_item",
                "    head = load_stored_item(",
                "    return\n    head = load_stored_item(",
            ),
        ),
        scenario="approvals",
    ),
    Bug(
        "answer-uses-held-insight",
        "Answers questions from an insight that a new charter withholds.",
        (
            Edit(
                "peer.home.storage.governance.outgoing:OutgoingStore.hold_item",
                "NodeStore(self._db).discard(item_id)",
                "pass",
            ),
            # The visibility check is a second defence, which would hide the first bug.
            Edit(
                "peer.home.storage.mail.messages:MessageStore.find_withheld",
                "        rows = ",
                "        return set()\n        rows = ",
            ),
        ),
        scenario="approvals",
    ),
)
