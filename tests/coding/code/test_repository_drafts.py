"""An agent drafts a plan in a copy of the repository."""

from __future__ import annotations

import shlex

import pytest

from peer.coding.tasks.policy import confinement
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission import drafts
from peer.coding.tasks.wire.tasks import PLAN
from peer.coding.tasks.worker.work import MAX_REFUSALS
from tests.support.homes import tasks as homes
from tests.support.polling import wait_until
from tests.support.tasks import submit
from tests.support.tasks.drafts import DRAFT, ONE_TASK, accept
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad
from tests.support.web_client import WebClient

__all__ = ["shop", "squad"]


@pytest.mark.integration
def test_invalid_plan_goes_back_a_bounded_number_of_times(shop: RepositoryPeer) -> None:
    options = TaskOptions(engine="hand", repo=str(shop.repo))
    task = submit.add_task(shop.peer, "Add codes", method=PLAN, options=options)
    shop.run_until_idle(f"echo '{ONE_TASK}wishes = 3'")
    assert shop.reload(task).state == "failed"
    assert ["wishes" in text for text in shop.list_prompts()] == [
        False,
        *[True] * (MAX_REFUSALS - 1),
    ]


@pytest.mark.integration
def test_commands_draft_on_a_red_baseline_then_return_and_accept(shop: RepositoryPeer) -> None:
    cli = shop.cli
    cli.env["PEER_NAME"] = "core"
    shop.commit_files({".peer.toml": 'setup = "false"\ncheck = "sh test.sh"\n'})
    shop.script.write_text(
        f"case \"$1\" in *Shorter*) echo '{ONE_TASK}';; *) echo {shlex.quote(DRAFT)};; esac"
    )
    arguments = ("--repo", str(shop.repo), "--engine", "hand", "--wait", "--json")
    task = cli("task", "plan", "Add codes", *arguments).json
    task_id = task["id"]
    assert task["draft"]["text"] == DRAFT
    shown = cli("task", "show", task_id).stdout
    assert all(text in shown for text in ("Document the codes", "grep SAVE10", "sh test.sh"))
    web = WebClient(cli, "core").log_in()
    assert f"accept {task_id[:8]}" in web.get(f"/tasks/{task_id}")
    drafts.reject_draft(shop.peer, task_id, "Shorter.")
    cli("work")
    wait_until(lambda: homes.get_task(shop.peer, task_id).state == "review")
    assert "Do it" in cli("task", "accept", task_id, code=6).stdout
    first, second = (cli("task", "accept", task_id, "--json").json for _ in range(2))
    assert first["planned_tasks"] == second["planned_tasks"] == [first["tasks"][0]["id"]]


@pytest.mark.integration
def test_remote_draft_leaves_no_change_and_its_tasks_pass_both_checks(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PLAN-3: the first result passes the plan's check, but not the repository's."""
    # No sandbox is installed here; tests/coding/code/sandbox covers the confinement.
    monkeypatch.setattr(confinement, "select_sandbox_mode", lambda *_, trusted: "off")
    core = squad.submitter
    squad.shop.commit_files({".peer.toml": 'check = "test ! -e junk"\n'})
    spec = squad.shop.cli.base / "spec.md"
    spec.write_text("SAVE10\n")
    squad.shop.script.write_text(f"""case "$1" in
      *"Draft a plan"*Never*) touch planner.txt; echo {shlex.quote(DRAFT)};;
      *"Draft a plan"*) echo '{{"question": "Combine codes?"}}';;
      *"not accepted"*) rm junk; echo corrected;;
      *"Store discount"*) cp ../inputs/files/spec.md codes.txt; touch junk; echo stored;;
      *) touch guide.md; ls *.txt;;
    esac""")
    options = TaskOptions(squad="dev", on="librarian", engine="hand", repo=str(squad.shop.repo))
    task = submit.add_task(core, "Add codes", method=PLAN, options=options, files=[str(spec)])
    squad.run_night(task, state="needs_input")
    squad.shop.command(task, "answer", "Never")
    squad.run_night(task, state="review")
    drafts.reject_draft(core, task.id, "Think again.")
    squad.run_night(task, state="review")
    codes, guide = accept(core, task)
    assert not drafts.accept_draft(core, task.id).is_new
    squad.run_night(task, codes, guide)
    assert squad.shop.list_outcomes(task) == ["question", "rejected", "done"]
    assert squad.shop.list_outcomes(codes) == ["check_failed", "landed"]
    assert (squad.shop.reload(guide).result or "").split() == ["codes.txt", "price.txt"]
