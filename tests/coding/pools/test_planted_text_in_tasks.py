"""No text in any wire field reaches a session or a task against the policy."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.coding.sessions.hooks.hooks import EVENTS
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.replication.coordinator import WORKER_ACTIONS
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import live_output
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.prompt import build_prompt
from peer.home.caller import AGENT_VARIABLE, TASK_VARIABLE
from peer.home.item_kinds import list_item_kinds
from peer.home.local_peer import LocalPeer
from peer.trust.policy import Party
from soma_protocol import canonical
from tests.support.planting.documents import STEWARD_TYPES, TOPIC
from tests.support.planting.trial import Trial
from tests.support.planting.world import World, open_world
from tests.support.pools import add_worker, create_test_pool
from tests.support.tasks import submit
from tests.support.tasks.network import STUB_ENGINE_SETTINGS

EVENT_ACTIONS = (*commands.ACTIONS, *live_output.ACTIONS, *WORKER_ACTIONS)
TASK_QUERIES = ("task list", "task show", "task log", "status show", "status report", "member list")
UNPLANTED_TYPES = {
    "watch": "It has only ids, and is read only from the user's own machines.",
    "steps": "It is read only from the user's own agents, and reaches no model.",
    "copy": "It has no text, and is read only from the user's own machines and agents.",
    "head": "It travels in heartbeats, and has no text.",
    "leases": "It has only keys, times and join requests.",
    "network": "It is a copy of the root.",
    "summary": "A bridge derives it from the alerts, topics and votes that are planted.",
}


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    with open_world(tmp_path) as world:
        world.user.settings = world.user.settings.override(STUB_ENGINE_SETTINGS)
        yield world


def plant_tasks(trial: Trial) -> None:
    """Submit and assign tasks to the user's machine, and report on one of the user's."""
    world = trial.world
    worker = world.authors.get(Party.POOL_WORKER, world.authors[Party.TEAMMATE])
    options = TaskOptions(on=worker.address)
    own = submit.add_task(world.user, f"Inspect the {TOPIC}.", options=options)
    world.parents["task"] = own.id
    trial.deliver()
    for planter in trial.planters:
        author = world.authors[planter.party].address
        for kind, state in (("task-submit", "waiting"), ("task-state", "running")):
            task_id = canonical.encode_base32(world.entropy.random_bytes(16))
            given = {"task.id": task_id, "task.method": "agent", "task.state": state}
            given |= {"submitter": author, "on": world.user.address}
            given |= {"assignee": world.user.address} if state == "running" else {}
            absent = dict.fromkeys(("queue", "code", "origin", "options.files", "commands"))
            attempt = {"task.attempt": 1} if state == "running" else {"batch": task_id}
            planter.send_items([kind], **given, **absent, **attempt)
            planter.item_ids[kind] = task_id
        for action in EVENT_ACTIONS:
            planter.send_items(
                ["task-event"], task=own.id, action=action, attempt=1, review=None, assigner=None
            )
        planter.send_items(["task-event"], task=own.id, action="result", attempt=1, review=None)
    trial.deliver()


def run_hooks(trial: Trial) -> None:
    """Take a session through every event of its hooks."""
    world = trial.world
    payload = {
        "session_id": "one",
        "source": "startup",
        "cwd": str(world.cli.base),
        "prompt": f"Repair the {TOPIC}.",
        "error": f"error: the {TOPIC} is stuck",
        "tool_name": "Read",
        "tool_input": {"file_path": TOPIC},
    }
    env = {AGENT_VARIABLE: world.user.address, "PEER_PROGRAM": "claude"}
    for event in EVENTS:
        result = world.cli.run(["hook", event], json.dumps(payload), env)
        trial.exits.texts["hook"] += [result.stdout, result.stderr]


def run_tasks(trial: Trial, *, calls_tools: bool = True) -> None:
    """Start a task of the user and every other one that may start, and collect their prompts."""

    def run(peer: LocalPeer, task: Task) -> AttemptOutcome:
        attempt = Attempt(peer, task, None, lambda line: None)
        Path(attempt.folder).mkdir(parents=True, exist_ok=True)
        trial.exits.texts["task prompt"].append(build_prompt(attempt, None))
        if calls_tools and task.id == own.id:
            trial.exits.call_tools("task", {TASK_VARIABLE: attempt.name})
        return AttemptOutcome(result="Done.")

    own = submit.add_task(trial.world.user, f"Repair the {TOPIC}.")
    assert run_slot(trial.world.user, 0, run)


@pytest.mark.costly
@pytest.mark.extensions("collective")
def test_every_wire_type_is_planted_or_has_a_reason() -> None:
    from tests.support.schemas import build_schemas  # noqa: PLC0415 - it needs `collective`

    planted = {"item", "page", "receipt", "heartbeat", "card", "join", "admission"}
    planted |= {wire_type.__name__.lower() for wire_type in STEWARD_TYPES}
    assert build_schemas().keys() == planted | UNPLANTED_TYPES.keys()


@pytest.mark.costly
@pytest.mark.parametrize(
    "party",
    [
        Party.GUEST,
        pytest.param(Party.LINKED, marks=pytest.mark.slow),
        pytest.param(Party.POOL_WORKER, marks=pytest.mark.slow),
    ],
    ids=lambda party: party.name,
)
def test_text_of_an_untrusted_party_reaches_no_session_or_task(
    world: World, party: Party, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.coding.tasks.syncing.sleep_ms", world.clock.advance)
    if party is Party.POOL_WORKER:
        world.authors[party] = add_worker(world, create_test_pool(world))
    trial = Trial(world, party)
    trial.plant_items(list_item_kinds())
    plant_tasks(trial)
    trial.plant_files()
    run_hooks(trial)
    run_tasks(trial)
    trial.exits.take_turn()
    trial.exits.call_tools("session", {})
    trial.exits.run_commands(*([] if party is Party.GUEST else TASK_QUERIES))
    trial.exits.read_publications()
    if party is Party.POOL_WORKER:  # It may report on the task that it was given.
        assert "task-event text" in trial.list_arrived(party, "peer task show")
    assert trial.list_leaks() == []


@pytest.mark.costly
def test_text_of_a_trusted_party_reaches_sessions_and_tasks(world: World) -> None:
    trial = Trial(world, Party.TEAMMATE)
    trial.plant_items(["note", "insight"])
    plant_tasks(trial)
    trial.plant_files(includes_invalid=False)
    run_hooks(trial)
    run_tasks(trial, calls_tools=False)
    trial.exits.call_tools("session", {})
    trial.exits.read_publications()
    expected = {
        "hook": {"note text", "insight text"},
        "task prompt": {"task-submit task.text", "task-state task.notes.text", "insight text"},
        "session tool read_inbox": {"note text", "note attachments.name"},
        "session tool recall": {"insight text", "answer text"},
        "session tool status": {"heartbeat sessions.branch"},
    }
    for exit_name, fields in expected.items():
        assert fields <= trial.list_arrived(Party.TEAMMATE, exit_name)
    assert trial.list_leaks() == []
