"""A sample draft of a plan, and a way to obtain one without an agent."""

from __future__ import annotations

from typing import Any

from peer.extensions.tasks.lifecycle import transitions
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission import submit
from peer.extensions.tasks.wire.tasks import PLAN
from peer.kernel.base.local_peer import LocalPeer
from tests.support.homes import tasks as homes
from tests.support.tasks.cli import claim_next_task

DRAFT = """# Codes cannot be combined.
[[task]]
name = "codes"
text = '''Store discount codes
Done when codes.txt lists those of spec.md.'''
check = 'grep SAVE10 codes.txt'

[[task]]
name = "guide"
text = "Document the codes"
level = "light"
after = ["codes"]"""


def add_draft(peer: LocalPeer, text: str = DRAFT, **fields: Any) -> Task:
    """Request a plan with the arguments of `add_task`, and make `text` its unchecked result."""
    task = submit.add_task(peer, "Add discount codes", method=PLAN, **fields)
    transitions.finish_attempt(peer, claim_next_task(peer), text)
    return homes.get_task(peer, task.id)
