"""A sample draft of a plan, and a way to obtain one without an agent."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import drafts
from peer.coding.tasks.views.drafts import get_draft_details
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.config.settings import build_settings
from peer.home.local_peer import LocalPeer
from tests.support.homes import tasks as homes
from tests.support.network import make_trusting_network
from tests.support.tasks import submit
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.network import STUB_ENGINE_SETTINGS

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


ONE_TASK = '[[task]]\nname = "a"\ntext = "Do it"\n'


@pytest.fixture
def core(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalPeer:
    """Return a peer that shares a squad with scout, but not with smith."""
    monkeypatch.setattr(confinement, "find_sandbox_problem", lambda peer: None)
    network = make_trusting_network("core", "scout", "smith")
    network.roles = dict.fromkeys(("core", "scout"), ("squad/dev",))
    for name, peer in network.peers.items():
        (tmp_path / name).mkdir()
        peer.folder = str(tmp_path / name)
        peer.settings = build_settings(STUB_ENGINE_SETTINGS)
    network.roles["smith"] = ("squad/other",)
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network.peers["core"]


def show(peer: LocalPeer, task: Task) -> dict[str, Any]:
    draft: dict[str, Any] = get_draft_details(peer, homes.get_task(peer, task.id))["draft"]
    drafts.record_shown(peer, task.id, draft["hash"])
    return draft


def accept(peer: LocalPeer, task: Task) -> list[Task]:
    show(peer, task)
    return drafts.accept_draft(peer, task.id).tasks
