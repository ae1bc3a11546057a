"""Helpers for testing tasks in an in-memory network with a steward, a charter and squads."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import submit
from peer.coding.tasks.submission.plan_file import read_plan
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.wire.task_messages import (
    Assignment,
    SharedOptions,
    TaskRecord,
    TaskState,
    TaskSubmission,
)
from peer.coding.tasks.worker.loop import run_slot
from peer.home.config import settings
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.decisions import sign_decision
from peer.trust.approvals.decisions import find_approval
from soma_protocol.governance.documents import Budget, Rule
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, Network, make_network
from tests.support.tasks.submit import add_task

# `true` is installed everywhere.
STUB_ENGINE_SETTINGS = {
    "engines.mine": "true",
    "work.normal": "mine",
}

ALLOW_NOOP = Rule(effect="run", kind="noop", verdict="allowed")


def make_run_rule(method: str, verdict: str) -> Rule:
    """Return a charter rule with a verdict on running a task method."""
    return Rule(effect="run", kind=method, verdict=verdict)


def make_governed_network(
    *rules: Rule, budgets: tuple[Budget, ...] = (), extra_names: str = ""
) -> Network:
    """Return a network of core, scout and the steward kay's mailbox, with a signed charter."""
    return _build_governed_template(rules, tuple(budgets), extra_names).copy()


@lru_cache(maxsize=8)
def _build_governed_template(
    rules: tuple[Rule, ...], budgets: tuple[Budget, ...], extra_names: str
) -> Network:
    network = make_network("core", "scout", *extra_names.split())
    network.add_mailboxes("kay")
    network.sign_charter(*(rules or (ALLOW_NOOP,)), budgets=budgets)
    network.run_rounds(2)
    return network


def run_ready_tasks(peer: LocalPeer) -> list[str]:
    """Finish every task that can start now with the result "done", and return their texts."""
    texts: list[str] = []

    def run_stub(peer: LocalPeer, task: Task) -> AttemptOutcome:
        texts.append(task.text)
        return AttemptOutcome(result="done")

    run_slot(peer, 0, run_stub)
    return texts


def submit_plan_file(peer: LocalPeer, path: str, key: str = "") -> list[Task]:
    """Submit a plan file, and return its tasks."""
    return submit.submit_tasks(
        peer, prepare_tasks(peer, read_plan(path), "internal", key=key)
    ).tasks


def start_task(peer: LocalPeer, text: str = "mind the shop") -> Task:
    """Add a task and claim it, as if an agent were running it."""
    task = add_task(peer, text)
    with peer.home.transaction():
        claimed = homes.claim_task(peer, 9, peer.clock.wall_ms())
    assert claimed is not None
    assert claimed.id == task.id
    return claimed


def decide_request(
    network: Network, prefix: str, steward: str = "kay", *, approve: bool = True
) -> None:
    """Approve or deny the request with an ID prefix as a steward."""
    mailbox = network.peers[steward]
    sign_decision(
        network.signing,
        mailbox,
        find_approval(mailbox, prefix),
        approve=approve,
        reason="" if approve else "no!",
    )


@reuse_network
def make_squad_network(*squad: str, budgets: tuple[Budget, ...] = (), **overrides: str) -> Network:
    """Return a governed network with stub engines, in which the named peers form the squad dev.

    Keyword arguments are settings, with `_` in place of the dot.
    """
    network = make_governed_network(
        budgets=budgets, extra_names="librarian" * ("librarian" in squad)
    )
    values = {name.replace("_", ".", 1): value for name, value in overrides.items()}
    for peer in network.peers.values():
        peer.settings = settings.build_settings(
            STUB_ENGINE_SETTINGS | {"work.sandbox": "off"} | values
        )
    network.roles = dict.fromkeys(squad, ("squad/dev",))
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


def dispatch_task(network: Network, text: str, method: str = "agent", **options: object) -> Task:
    """Add a remote task on core, and run the network until its worker has received it."""
    core = network.peers["core"]
    task = add_task(core, text, method=method, options=TaskOptions(**options))  # type: ignore[arg-type]
    assign.dispatch_pending(core)
    network.run_rounds()
    return task


def get_outcome(network: Network, task: Task, name: str = "core") -> tuple[str, str]:
    """Return a task's state on a peer, with its result or else its failure reason."""
    current = homes.get_task(network.peers[name], task.id)
    return current.state, current.result or current.reason


def forge_record(
    submitter: str, method: str = "agent", text: str = "make", **fields: Any
) -> TaskRecord:
    """Return the record of a task that its submitter has never validated."""
    defaults: dict[str, Any] = {"id": "a" * 26, "term": 1, "revision": 1, "state": "waiting"}
    return TaskRecord(submitter=submitter, method=method, text=text, **defaults | fields)


def forge_submission(submitter: LocalPeer, worker: LocalPeer, **fields: Any) -> TaskSubmission:
    """Return a message that asks a peer to coordinate and run a task."""
    fields.setdefault("options", SharedOptions(on=worker.address))
    return TaskSubmission(task=forge_record(submitter.address, **fields), batch="b" * 26)


def forge_assignment(
    coordinator: LocalPeer, worker: LocalPeer, attempt: int = 1, submitter: str = "", **fields: Any
) -> TaskState:
    """Return a message that assigns an attempt. By default, the coordinator is the submitter."""
    fields = {"options": SharedOptions(squad="dev"), "revision": attempt, **fields}
    record = forge_record(
        submitter or coordinator.address,
        state="running",
        assignee=worker.address,
        attempt=attempt,
        **fields,
    )
    return TaskState(task=record, epoch="e" * 26, assignment=Assignment(lease_ms=DAY_MS))
