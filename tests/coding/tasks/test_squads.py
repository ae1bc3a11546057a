"""Remote tasks: squad membership, approvals, worker selection and cost accounting."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from peer.bus.mail.knowledge_bodies import build_insight
from peer.bus.mail.send import send_items
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle.context_files import collect_context_files
from peer.coding.tasks.operations.do import do
from peer.coding.tasks.operations.task import get_task, list_tasks
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.views import task_notes, tasks
from peer.coding.tasks.views.task_items import list_task_items
from peer.coding.tasks.waiting import wait_for_task
from peer.coding.tasks.worker.loop import recover_orphaned_tasks, run_slot
from peer.engines.selection import rate_limits
from peer.engines.selection.status import ALL_PAUSED_REASON
from peer.home.config import settings
from peer.trust.approvals.mailbox import list_signed_approvals
from peer.trust.governance import charter_rules
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.governance.documents import Rule
from tests.support.homes import tasks as homes
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.network import DAY_MS, Network
from tests.support.peer_cli import make_network
from tests.support.tasks import commands, submit
from tests.support.tasks.engine_choice import name_engine
from tests.support.tasks.network import (
    decide_request,
    dispatch_task,
    forge_assignment,
    forge_submission,
    get_outcome,
    make_squad_network,
    run_ready_tasks,
)


@pytest.mark.integration
def test_squad_commands_add_remove_and_list_members(tmp_path: Path) -> None:
    """SQUAD-1."""
    kay = make_network(tmp_path)
    assert kay("network", "show", "--json").json["squads"] == {}
    assert kay("squad", "add", "dev", "core", "scout", "--json").json["changed"] == [
        "core",
        "scout",
    ]
    assert kay("squad", "add", "dev", "core", "--json").json["changed"] == []
    kay("squad", "add", "ops", "core")
    kay("squad", "remove", "dev", "core")
    assert kay("network", "show", "--json").json["squads"] == {
        "dev": {"members": ["scout"], "coordinator": None},
        "ops": {"members": ["core"], "coordinator": None},
    }
    assert "bob" in kay("squad", "add", "dev", "bob", code=3).stderr
    assert "a/b" in kay("squad", "add", "a/b", "core", code=2).stderr
    kay("tick", "--all")
    output = kay("do", "--as", "librarian", "--squad", "dev", "echo hello").stderr
    assert "a free member of dev will run it" in output
    assert "peer squad add" in kay("do", "--as", "core", "--squad", "art", "noop", code=3).stderr


def test_squad_members_run_each_others_agent_tasks_without_approval() -> None:
    """TEAM-21."""
    network = make_squad_network("core", "scout")
    task = dispatch_task(network, "fix it", on="scout")
    assert run_ready_tasks(network.peers["scout"]) == ["fix it"]
    network.run_rounds(2)
    assert get_outcome(network, task) == ("done", "done")


@pytest.mark.costly
@pytest.mark.parametrize(
    ("squad", "method", "needs_approval"),
    [
        ((), "noop", False),
        ((), "agent", True),
        (("scout",), "agent", True),
        (("core", "scout"), "shell", True),
    ],
)
def test_remote_shell_task_always_needs_approval_and_agent_task_only_outside_the_squad(
    squad: tuple[str, ...], method: str, needs_approval: bool
) -> None:
    """TEAM-21."""
    network = make_squad_network(*squad, work_shell="yes")
    task = dispatch_task(network, "make clean", method, on="scout")
    scout = network.peers["scout"]
    assert run_ready_tasks(scout) == ([] if needs_approval else ["make clean"])
    if needs_approval:
        network.run_rounds()
        [row] = list_signed_approvals(network.peers["kay"])
        assert (row.sender, row.text.splitlines()[0]) == ("scout", "make clean")
        assert "core@" in row.details["rule"]
        decide_request(network, row.id[:8])
        network.run_rounds(2)
        assert run_ready_tasks(scout) == ["make clean"]
    network.run_rounds(2)
    assert get_outcome(network, task) == ("done", "done")


@pytest.mark.integration
def test_remote_task_prompt_quotes_the_text_and_includes_the_skill(tmp_path: Path) -> None:
    """TEAM-22: the restricted agent cannot read the skill's file."""
    kay = make_network(tmp_path)
    for name in ("core", "scout"):
        (kay.get_peer_dir(name) / "skills/tidy").mkdir(parents=True)
        (kay.get_peer_dir(name) / "skills/tidy/SKILL.md").write_text("Sweep first.")
    values = {"engines.mine": "echo", "work.normal": "mine"}
    for key, value in values.items():
        kay("config", "set", key, value, "--as", "scout")
    kay("squad", "add", "dev", "core", "scout")
    kay("charter", "goal", "add", "stock", "Know what we have.", "--scope", "core@lab")
    kay("charter", "value", "add", "consent", "Never read @mail.")
    kay("tick", "--all")
    with Peer.open(home=str(kay.home), name="core") as core:
        task = do(core.local, "Tidy up.", method="tidy", options=TaskOptions(on="scout"))
        with Peer.open(home=str(kay.home), name="scout") as scout:
            while not list_tasks(scout.local, everything=True):
                kay("tick", "--as", "core")
                kay("tick", "--as", "scout")
            wait_for_task(scout.local, list_tasks(scout.local, everything=True)[0].id, 60)
        kay("tick", "--as", "core")
        prompt_text = get_task(core.local, task.id).result or ""
    assert prompt_text.startswith("core@lab ")
    assert "\n> Tidy up.\n" in prompt_text
    # PROMPT-1.
    assert "\n> Value - consent: Never read @mail.\n> Goal - stock: Know what" in prompt_text
    assert "\nSweep first." in prompt_text


@pytest.mark.integration
def test_remote_task_denied_by_a_steward_fails_and_is_not_reassigned() -> None:
    """TEAM-21."""
    network = make_squad_network("scout")
    task = dispatch_task(network, "fix it", on="scout")
    network.run_rounds()
    decide_request(network, list_signed_approvals(network.peers["kay"])[0].id, approve=False)
    network.run_rounds(3)
    assert get_outcome(network, task) == ("failed", "denied by a steward: no!")
    network.run_rounds(3)
    assert homes.get_task(network.peers["core"], task.id).attempt == 0


@pytest.mark.costly
def test_task_is_assigned_to_a_peer_with_an_engine_and_matching_labels() -> None:
    """TEAM-23."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    core.settings = settings.build_settings({"work.normal": "nobody", "work.labels": "sales"})
    scout.settings = scout.settings.override({"work.labels": "build tests"})
    network.run_rounds(2)
    task = dispatch_task(network, "fix it", squad="dev", labels=("tests", "nightly"))
    assert homes.get_task(core, task.id).assignee == scout.address
    assert (
        get_outcome(network, dispatch_task(network, "sell it", squad="dev", labels=("sales",)))[0]
        == "open"
    )
    builtin_task = dispatch_task(network, "hello", "echo", squad="dev", labels=("sales",))
    assert homes.get_task(core, builtin_task.id).assignee is None, "core runs it locally"


@pytest.mark.costly
def test_remote_task_for_custom_engine_needs_a_sandbox_even_with_wrapper_and_full_access() -> None:
    """TEAM-22."""
    network = make_squad_network("core", "scout", work_wrap="env", work_trusted_squads="art dev")
    dispatch_task(network, "fix it", on="scout")
    scout = network.peers["scout"]
    [task] = homes.list_received_tasks(scout)
    assert not name_engine(scout, task).error
    assert name_engine(scout, task, "no-shell").error


@pytest.mark.integration
def test_cross_cluster_task_needs_approval_and_an_allowing_charter() -> None:
    """TEAM-21: this applies to every method."""
    lab, region = make_linked_clusters("lab", "eu")
    ada = lab.peers["ada"]
    core = region.peers["core"]
    region.add_mailboxes("kay")
    task = submit.add_task(ada, "echo hello", options=TaskOptions(on="core@eu"))
    assign.dispatch_pending(ada)
    run_all_rounds([lab, region], 4)
    assert run_ready_tasks(core) == []
    decide_request(region, list_signed_approvals(region.peers["kay"])[0].id)
    run_all_rounds([lab, region], 2)
    assert run_ready_tasks(core) == ["echo hello"]
    run_all_rounds([lab, region], 4)
    assert get_outcome(lab, task, "ada") == ("done", "done")
    lab.sign_charter(Rule(effect="forward", kind="task", verdict="forbidden"))
    lab.run_rounds()
    with pytest.raises(HumanNeededError, match="forward task"):
        submit.add_task(ada, "echo hello", options=TaskOptions(on="core@eu"))


@pytest.mark.integration
def test_task_goes_to_a_remote_peer_that_advertises_its_method() -> None:
    """TEAM-23: the submitter may lack the method, and may be about to sleep."""
    network = make_squad_network("core", "librarian", "scout")
    network.peers["scout"].settings = settings.build_settings({"methods.count": "wc"})
    network.run_rounds(2)
    for method, expected_assignee in (("agent", "librarian"), ("count", "scout")):
        task = dispatch_task(network, "do it", method, squad="dev")
        assert (
            tasks.summarize_task(network.peers["core"], _reload_task(network, task)).runner
            == expected_assignee
        )
    task = dispatch_task(network, "do it", "count", on="librarian")
    network.run_rounds()
    assert get_outcome(network, task) == (
        "failed",
        "librarian refused: method 'count' is not available on librarian",
    )


def _reload_task(network: Network, task: Task) -> Task:
    return homes.get_task(network.peers["core"], task.id)


@pytest.mark.costly
def test_task_waits_until_its_named_worker_leaves_cooldown() -> None:
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    rate_limits.start_cooldown(scout, "mine", "usage limit", scout.clock.wall_ms() + 3 * DAY_MS, "")
    task = dispatch_task(network, "fix it", on="scout", squad="dev")
    run_slot(scout, 0, name_engine)
    network.run_rounds(2)
    assert assign.dispatch_pending(core) == []
    assert get_outcome(network, task) == (
        "open",
        f"scout declined: {ALL_PAUSED_REASON} for this task (mine): usage limit",
    )
    network.clock.advance(3 * DAY_MS)
    network.run_rounds(2)
    assert get_outcome(network, task)[0] == "running"


def test_undispatchable_task_is_rejected_when_added() -> None:
    core = make_squad_network("core", "scout").peers["core"]
    scout = TaskOptions(on="scout")
    for text, method, options, message in (
        ("x", "", TaskOptions(on="all"), "runs on one peer"),
        ("x", "", TaskOptions(on="kay", squad="dev"), "not in squad"),
        ("x", "", TaskOptions(on="scout", model="--yolo"), "invalid model"),
        ("x", "tidy", TaskOptions(squad="dev"), "unknown method"),
        ("x", "aggregate", scout, "only run locally"),
        ("ü" * 32_700, "", scout, "--attach"),
    ):
        with pytest.raises(UsageError, match=message):
            submit.add_task(core, text, method=method, options=options)


def test_peer_does_not_run_its_report_generator_for_another_peers_task() -> None:
    """TEAM-22."""
    network = make_squad_network()
    core, scout = network.peers["core"], network.peers["scout"]
    submission = forge_submission(core, scout, method="aggregate", text="", id="b" * 26)
    send_items(
        core, ["scout"], [forge_assignment(core, scout, method="aggregate", text=""), submission]
    )
    network.run_rounds()
    assert run_ready_tasks(network.peers["scout"]) == []


def test_task_sent_to_a_peer_carries_earlier_results_and_long_notes_but_no_insights() -> None:
    """TEAM-11, TEAM-22: notes are quoted as untrusted, and the worker adds the insights."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    send_items(core, ["all"], [build_insight("the valves stick in frost", (), 0.9)])
    send_items(network.peers["kay"], ["core"], [build_insight("valves have a secret", (), 0.9)])
    network.run_rounds()
    first = submit.add_task(core, "echo look")
    task = submit.add_task(core, "mend valves", options=TaskOptions(on="scout"), after=[first.id])
    run_ready_tasks(core)
    for text in ("ü" * 32_700, "mind the seal"):
        commands.add_note(core, task.id, text)
    assign.dispatch_pending(core)
    commands.add_note(core, task.id, "ü" * 32_700)
    network.run_rounds()
    [received] = homes.list_received_tasks(scout)
    notes = homes.list_task_notes(scout, received)
    note_text = "".join(task_notes.format_note(scout, received, note) for note in notes)
    assert "> mind the seal" in note_text
    assert "frost" not in note_text
    assert "secret" not in note_text
    assert collect_context_files(scout, received) == {
        f"result-{first.id[:8]}": "Task: echo look\n\ndone"
    }


@pytest.mark.costly
def test_submitter_is_told_task_awaits_approval_and_only_it_is_alerted_on_denial() -> None:
    network = make_squad_network()
    task = dispatch_task(network, "fix it", on="scout")
    network.run_rounds()
    assert homes.get_task(network.peers["core"], task.id).awaiting_approval
    decide_request(network, list_signed_approvals(network.peers["kay"])[0].id, approve=False)
    network.run_rounds(3)
    assert [len(list_task_items(network.peers[name])) for name in ("core", "scout")] == [
        1,
        0,
    ]


def test_task_messages_do_not_count_against_the_automatic_send_limit() -> None:
    network = make_squad_network()
    core = network.peers["core"]
    for _ in range(charter_rules.MAX_AUTO_SENDS_PER_HOUR):
        submit.add_task(core, "noop", options=TaskOptions(on="scout"))
    assert charter_rules.is_within_auto_send_limit(core, network.peers["scout"].address)


@pytest.mark.integration
def test_charter_of_the_workers_cluster_can_refuse_a_task() -> None:
    """TEAM-21."""
    lab, region = make_linked_clusters("lab", "eu")
    region.sign_charter(Rule(effect="run", kind="echo", verdict="forbidden"))
    task = submit.add_task(lab.peers["ada"], "echo hello", options=TaskOptions(on="core@eu"))
    assign.dispatch_pending(lab.peers["ada"])
    run_all_rounds([lab, region], 6)
    state, reason = get_outcome(lab, task, "ada")
    assert (state, reason.partition(":")[0]) == ("failed", "core@eu refused")


def test_remote_task_is_resumed_if_worker_crashes_before_attaching_its_result_files() -> None:
    """XFER-1: otherwise it would be sent without its files."""
    network = make_squad_network("core", "scout")
    dispatch_task(network, "draw it", on="scout")
    scout = network.peers["scout"]
    with scout.home.transaction():
        received = homes.claim_task(scout, 0, scout.clock.wall_ms())
        assert received is not None
        homes.submit_result(scout, received, "drawn", ResultMetadata(files=("plan.svg",)))
    recover_orphaned_tasks(scout)
    assert get_outcome(network, received, "scout") == ("running", "drawn")
    assert run_ready_tasks(scout) == ["draw it"]


@pytest.mark.costly
def test_api_engine_makes_a_peer_eligible_for_agent_tasks() -> None:
    """TEAM-23."""
    network = make_squad_network("core", "scout", api_paid="yes", work_normal="api")
    assert get_outcome(network, dispatch_task(network, "fix it", squad="dev"))[0] == "running"


@pytest.mark.integration
def test_peer_restored_from_backup_runs_only_unfinished_tasks() -> None:
    """TEAM-15: it receives its recent mail again, including finished tasks."""
    network = make_squad_network("core", "scout")
    backup = network.backup("scout")
    saved_settings = network.peers["scout"].settings
    dispatch_task(network, "pay the bill", on="scout")
    assert run_ready_tasks(network.peers["scout"]) == ["pay the bill"]
    network.run_rounds(2)
    unfinished = dispatch_task(network, "count the copper", on="scout")
    network.restart("scout", backup).settings = saved_settings
    network.repair("scout")
    done = []
    for _ in range(7):
        network.run_rounds()
        assign.dispatch_pending(network.peers["core"])
        done += run_ready_tasks(network.peers["scout"])
    assert done == ["count the copper"]
    assert get_outcome(network, unfinished) == ("done", "done")
