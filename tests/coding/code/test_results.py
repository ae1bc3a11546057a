"""Every view states a result's evidence, and a weak result needs the user."""

from __future__ import annotations

from typing import get_args

import pytest

from peer.coding.code.merging.merge import merge_tasks
from peer.coding.tasks.formatting.tasks import format_task_details, format_task_outcome
from peer.coding.tasks.learning.lessons import publish_lessons_now
from peer.coding.tasks.lifecycle.context_files import collect_context_files
from peer.coding.tasks.lifecycle.credit import credit_verified_result
from peer.coding.tasks.lifecycle.evidence import Evidence, derive_evidence, describe_evidence
from peer.coding.tasks.lifecycle.merge_state import mark_merged
from peer.coding.tasks.operations.task import get_task, list_tasks
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.accept import accept_results
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.views.report import build_report
from peer.coding.tasks.views.results import needs_acceptance
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.action_items import list_action_items
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.lessons import recall
from tests.support.tasks.network import make_governed_network
from tests.support.tasks.results import CHANGED_TEST, add_result
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]


@pytest.fixture
def core(monkeypatch: pytest.MonkeyPatch) -> LocalPeer:
    monkeypatch.setattr(
        "peer.coding.tasks.views.task_details.get_task_dir", lambda peer, task_id: ""
    )
    return make_governed_network().peers["core"]


def list_kinds(peer: LocalPeer) -> list[str]:
    return [item.kind for item in list_action_items(peer) if item.needs_user]


@pytest.mark.parametrize("evidence", get_args(Evidence))
def test_every_view_of_a_result_states_its_evidence(core: LocalPeer, evidence: Evidence) -> None:
    task = add_result(core, evidence)
    api = Peer("", core.identity, local=core)
    summary = get_task(api.local, task.id)
    report = build_report(core, 24)
    assert list_tasks(api.local)[0].to_json()["evidence"] == report.done[0]["evidence"] == evidence
    assert list_kinds(core) == ["merge" if evidence == "checked" else "unaccepted"]
    assert len(report.ready) == (evidence == "checked")
    dependant = submit.add_task(core, "echo next", after=[task.id])
    for lines in (
        report.lines(),
        format_task_details(summary),
        format_task_outcome(summary, 0, 1_000),
        collect_context_files(core, dependant).values(),
    ):
        text = "\n".join(lines)
        assert describe_evidence(evidence) in text
        assert (CHANGED_TEST in text) == (evidence == "tests_changed")


def test_results_with_equal_evidence_share_an_item_but_not_a_notification(core: LocalPeer) -> None:
    from peer.interfaces.chat.news import list_notifications  # noqa: PLC0415

    add_result(core, "tests_changed")
    [first] = list_notifications(core)
    assert CHANGED_TEST in first.text
    add_result(core, "tests_changed")
    for _ in range(10):
        add_result(core, "unchecked")
    assert list_kinds(core) == ["unaccepted", "unaccepted"]
    assert [entry == first for entry in list_notifications(core)] == [True, False]


def test_commits_that_are_claimed_for_a_report_need_acceptance(core: LocalPeer) -> None:
    """KIND-1."""
    task = add_result(core, "unchecked")
    assert needs_acceptance(core, task._replace(options=TaskOptions(kind="report", repo="shop")))


def test_checked_result_with_a_self_running_file_is_not_ready_to_merge(core: LocalPeer) -> None:
    add_result(core, "checked", path=".envrc")
    assert list_kinds(core) == ["unaccepted"]
    assert build_report(core, 24).not_ready[0]["gated_paths"] == [".envrc"]


@pytest.mark.parametrize("evidence", get_args(Evidence))
def test_weak_result_earns_credit_only_when_its_code_is_merged(
    core: LocalPeer, evidence: Evidence
) -> None:
    """REP-10."""
    task = add_result(core, evidence)
    with core.home.transaction():
        credit_verified_result(core, task)
        assert bool(homes.list_recorded_outcomes(core, task)) == (evidence == "checked")
        mark_merged(core, task)
    assert len(homes.list_recorded_outcomes(core, task)) == (evidence != "no_change")
    assert list_kinds(core) == ["unaccepted"] * (evidence == "no_change")


@pytest.mark.integration
def test_item_ends_when_the_result_is_accepted_or_rejected(shop: RepositoryPeer) -> None:
    changed = shop.add_task()
    shop.run_until_idle("echo right > price.txt; echo ok")
    accepted, rejected = shop.add_task("look"), shop.add_task("look again")
    shop.run_until_idle("""echo '{"result": "It is right."}'""")
    assert list_kinds(shop.peer) == ["unaccepted", "unaccepted"]
    accept_results(shop.peer, [shop.reload(changed), shop.reload(accepted)])
    assert list_kinds(shop.peer) == ["unaccepted", "merge"]
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    merge_tasks(shop.peer, ())
    assert list_kinds(shop.peer) == ["unaccepted"]
    shop.command(rejected, "reject", "It is not.")
    assert list_kinds(shop.peer) == []
    shop.run_until_idle("echo exact > price.txt; echo ok")
    assert [row["id"] for row in build_report(shop.peer, 24).not_ready] == [rejected.id]


@pytest.mark.integration
def test_submission_warns_only_if_nothing_will_be_checked(shop: RepositoryPeer) -> None:
    def is_warned(check: str = "") -> bool:
        task = NewTask(
            "fix it", options=TaskOptions(repo=str(shop.repo), engine="hand", check=check)
        )
        warnings = prepare_tasks(shop.peer, task, "interactive").warnings
        return any("unchecked" in warning for warning in warnings)

    assert is_warned()
    assert not is_warned("true")
    shop.commit_files({".peer.toml": "setup = 'true'\n"})
    assert is_warned()
    shop.commit_files({".peer.toml": "check = 'true'\n"})
    assert not is_warned()


@pytest.mark.integration
@pytest.mark.parametrize(
    ("script", "evidence"),
    [("echo right > price.txt", "checked"), ("echo true > test.sh", "tests_changed")],
)
def test_remote_worker_gets_a_lesson_and_credit_only_for_a_real_pass(
    squad: RemoteSquad, script: str, evidence: Evidence
) -> None:
    """LESSON-1, REP-10."""
    task = squad.submit(f"{script}; echo LESSON: Valves stick.", check="sh test.sh")
    squad.run_night(task)
    squad.step(squad.worker)
    publish_lessons_now(squad.worker)
    assert derive_evidence(homes.get_task(squad.worker, task.id)) == evidence
    kinds = [hit.kind for hit in recall(squad.worker, "valves")]
    assert ("insight" in kinds) == (evidence == "checked")
    for peer in (squad.coordinator, squad.submitter):
        assert bool(homes.list_recorded_outcomes(peer, task)) == (evidence == "checked")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("script", "changed_tests"),
    [
        ("echo 'def test_b(): pass' > test_new.py", ()),
        ("echo 'def test_b(): pass' >> test_old.py", ()),
        ("rm test_old.py", ("test_old.py",)),
    ],
)
def test_report_names_removed_tests_but_not_added_ones(
    shop: RepositoryPeer, script: str, changed_tests: tuple[str, ...]
) -> None:
    shop.commit_files({"test_old.py": "def test_a(): pass\n"})
    shop.add_task(check="true")
    shop.run_until_idle(f"{script}; echo ok")
    [row] = build_report(shop.peer, 24).ready
    assert (row["evidence"], row["changed_tests"]) == ("checked", changed_tests)


@pytest.mark.parametrize("evidence", get_args(Evidence))
def test_report_lists_a_result_once(core: LocalPeer, evidence: Evidence) -> None:
    task = add_result(core, evidence)
    assert sum(task.text in line for line in build_report(core, 24).lines()) == 1
