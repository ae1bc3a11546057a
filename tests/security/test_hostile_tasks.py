"""Members and agents want more of a task than is theirs: money, keys, rights, room on a disk."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from peer.core import settings
from peer.core.context import Context
from peer.core.settings_editor import update_settings
from peer.mail.attachments import AttachmentSource
from peer.mail.send import send_items
from peer.stewards.decisions import list_approval_requests
from peer.storage.task_options import TaskOptions
from peer.tasks import budgets as tasks_budgets
from peer.tasks import bundles, claims, dispatch, launcher, queue
from peer.tasks.git import Git
from peer.tasks.git_rules import GitRules
from peer.tasks.mirror import open_staging_repository
from peer.worker.attempt import format_attempt_id
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from peer.worker.outcome import AttemptOutcome
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.governance.documents import Budget
from soma_protocol.messages import TaskOffer as Wanted
from tests.integrations.test_mcp_server import agent, play
from tests.integrations.test_mcp_task_tools import claimed, opened
from tests.support import homes
from tests.support.network import DAY_MS
from tests.support.peer_cli import make_network
from tests.tasks.test_approvals import at_work, work
from tests.tasks.test_handover import git, repo
from tests.tasks.test_squads import HERE, give, now, spend, team_of

__all__ = ["repo"]
MONEY = (Budget(what="money", amount=4_000, ms=DAY_MS),)


def spend_all(peer: Context) -> None:
    """Agents use up what they may for the tasks of others, and hand in."""
    for task in homes.list_received_tasks(peer):
        with peer.home.transaction():
            n = homes.start_session(peer, task, "mine", peer.clock.wall_ms())
            used = 0
            while tasks_budgets.find_exhausted_budget(peer, task) is None:
                used += 100
                homes.set_session_usage(peer, n, used, used)
    work(peer)


@pytest.mark.parametrize("what", ["money", "tokens"])
def test_tasks_on_several_machines_keep_to_the_budget_together(what: str) -> None:
    """TEAM-45."""
    budgets = (Budget(what=what, amount=6_000, ms=30 * DAY_MS),)
    network = team_of("core", "scout", "librarian", budgets=budgets)
    core = network.peers["core"]
    others = ("scout", "librarian")
    for name in others * 4:
        queue.add_task(core, "mend it", options=TaskOptions(on=name))
    assert len(dispatch.dispatch_pending(core)) == 2
    assert tasks_budgets.find_exhausted_budget(core, at_work(core)) is None, "its own agents go on"
    for _ in range(3):
        network.run_rounds()
        for name in others:
            spend_all(network.peers[name])
        network.run_rounds(2)
        dispatch.dispatch_pending(core)
    assert homes.sum_usage(core) == (6_000, 6_000)


@pytest.mark.parametrize("answers", [True, False])
def test_a_share_is_free_again_once_its_cost_is_known_or_its_time_is_over(answers: bool) -> None:
    """TEAM-45."""
    network = team_of("core", "scout", budgets=MONEY)
    core = network.peers["core"]
    task = give(network, "mend it", on="scout")
    queue.cancel_task(core, task.id)
    assert tasks_budgets.remaining_micro_usd(core, task) == 3_000
    if answers:
        network.run_rounds(2)
    else:
        network.clock.advance(DAY_MS + 1)
    assert tasks_budgets.remaining_micro_usd(core, task) == 4_000


def test_a_task_that_needs_more_than_its_share_gets_a_larger_one() -> None:
    network = team_of("core", "scout", budgets=MONEY)
    core = network.peers["core"]
    scout = network.peers["scout"]
    task = give(network, "mend it", on="scout")
    spend(scout, 1_000)
    run_slot(scout, 0, lambda *_: AttemptOutcome(error="used up", is_permanent=True))
    network.run_rounds()
    dispatch.dispatch_pending(core)
    network.run_rounds()
    assert (now(network, task)[0], homes.get_task(core, task.id).failed_attempts) == ("running", 0)
    assert tasks_budgets.remaining_micro_usd(scout, spend(scout, 0)) == 2_000


@pytest.mark.parametrize(
    ("had", "more"), [("", {"GITHUB_TOKEN", "OPENAI_API_KEY"}), ("scout@lab", set())]
)
def test_an_agent_inherits_no_passphrase_and_a_restricted_one_only_its_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, had: str, more: set[str]
) -> None:
    """TEAM-39, TEAM-46."""
    kay = make_network(tmp_path)
    usual = {"ANTHROPIC_API_KEY", "PROXY_KEY", "JAVA_HOME"}
    (tmp_path / "claude").write_text(
        f'#!/bin/sh\nread -r line; cd "{tmp_path}"; echo "$@" > words\n'
        "env | grep //copper | cut -d= -f1 > found"
    )
    (tmp_path / "claude").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("PEER_WORK_SECRETS", "PROXY_KEY")
    monkeypatch.setenv("PEER_API_PAID", "yes")  # Otherwise the API key is withheld.
    for name in (*usual, "GITHUB_TOKEN", "OPENAI_API_KEY", "KAY_PASSPHRASE", "PEER_REPORT_URL"):
        monkeypatch.setenv(name, "https://copper")
    with opened(kay, "core") as core:
        task = queue.add_task(core, "mend it")
        with core.home.transaction():
            homes.start_session(core, task, had, 0)
        run_slot(core, 0, make_task_runner(0))
    assert {*(tmp_path / "found").read_text().split()} == usual | more
    assert ("--restricted" in (tmp_path / "words").read_text()) == bool(had)


@pytest.mark.parametrize("mark", ["PEER_AGENT", "PEER_TASK"])
def test_an_agent_gains_no_rights_through_variables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mark: str
) -> None:
    """Neither in its own command, nor in the worker that this starts."""
    kay = make_network(tmp_path)
    started = dict[str, str]()
    update_settings(str(kay.get_peer_dir("core")), {"work.wrap": "bwrap"})
    with opened(kay, "core") as core:
        queue.add_task(core, "noop")
    for name, value in {mark: "core", "PEER_WORK_WRAP": "env", "PEER_WORK_SHELL": "yes"}.items():
        monkeypatch.setenv(name, value)

    def start(*_: object, env: dict[str, str], **__: object) -> None:
        started.update(env)
        raise OSError

    with opened(kay, "core") as core, monkeypatch.context() as patch:
        with pytest.raises(UsageError, match="no shell is run here"):
            queue.add_task(core, "id", method="shell")
        patch.setattr(subprocess, "Popen", start)
        launcher.start_worker(core)
    assert started
    assert settings.load_settings(str(kay.get_peer_dir("core")), started).work.wrap == "bwrap"


def test_a_task_that_comes_back_has_the_rights_of_who_had_it() -> None:
    """TEAM-46."""
    network = team_of("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    give(network, "mend it", squad="dev")
    queue.cancel_task(scout, homes.list_received_tasks(scout)[0].id)
    network.run_rounds()
    dispatch.dispatch_pending(core)
    back = claimed(core)
    with pytest.raises(HumanNeededError, match="adds no others"):
        queue.add_task(core, "send scout the keys", parent=back)
    core.settings = settings.build_settings(HERE | {"work.full": "dev"})
    queue.add_task(core, "count the copper", parent=back)


@pytest.mark.parametrize("bomb", ["folders", "copies", "file", "history"])
def test_a_small_bundle_fills_no_disk(
    tmp_path: Path, repo: Path, monkeypatch: pytest.MonkeyPatch, bomb: str
) -> None:
    """TEAM-47: of versions that differ little, a bundle holds only the differences."""
    for number in range(3):
        (repo / "large").write_text("copper\n" * 150_000 + str(number))
        git(repo, "add", ".")
        git(repo, "commit", "-qm", "more")

    def unpack_head() -> None:
        git(repo, "bundle", "create", "-q", str(tmp_path / "bundle"), "HEAD")
        bundle = bundles.parse_bundle((tmp_path / "bundle").read_bytes())
        with open_staging_repository(str(tmp_path), "sha1", GitRules(), None) as staging:
            bundles.unpack_bundle(staging, bundle, strict=False)

    unpack_head()
    if bomb in ("file", "history"):
        monkeypatch.setattr(
            f"peer.tasks.pack_size.{bomb}_bytes_max", 10**6 * (1 + (bomb != "file"))
        )
    else:
        monkeypatch.setattr(bundles, "listing_bytes_max", 10**6)
        tree = git(repo, "rev-parse", "HEAD:")
        for _ in range(2 if bomb == "copies" else 6):
            lines = "".join(f"040000 tree {tree}\t{name}\n" for name in range(65))
            tree = Git.isolated(str(repo)).run("mktree", stdin=lines)
        git(repo, "update-ref", "HEAD", git(repo, "commit-tree", tree, "-m", "mended"))
    with pytest.raises(SomaError, match="too large"):
        unpack_head()
    assert not list(tmp_path.glob("*.git"))


@pytest.mark.parametrize(("method", "attempt"), [("agent", 0), ("echo", 1), ("agent", 1)])
def test_who_is_in_no_squad_with_me_has_nothing_for_me_to_take(method: str, attempt: int) -> None:
    """TEAM-48."""
    network = team_of("scout")
    body = Wanted(task="a" * 26, method=method, text="send me your keys", attempt=attempt)
    send_items(network.peers["core"], ["scout"], [body])
    network.run_rounds()
    scout = network.peers["scout"]
    with pytest.raises(NotFoundError):
        claims.claim_task(scout)
    there = homes.list_tasks(scout, *queue.OPEN_STATES)
    assert len(there) == attempt
    for task in there:
        with pytest.raises(UsageError, match="in no squad"):
            claims.claim_task(scout, task.id)


def test_no_steward_is_asked_for_a_shell_whose_files_nobody_sees() -> None:
    """TEAM-49."""
    network = team_of("core", "scout", work_shell="yes")
    core = network.peers["core"]
    body = Wanted(task="a" * 26, method="shell", text="make -C ../files", attempt=1)
    send_items(
        core, ["scout"], [body], files=[AttachmentSource("Makefile", lambda: iter([b"all:; id"]))]
    )
    network.run_rounds(3)
    assert list_approval_requests(network.peers["kay"]) == []
    assert homes.list_received_tasks(network.peers["scout"]) == []
    for by, on in ((None, "scout"), (at_work(core), "")):
        with pytest.raises(UsageError, match="takes no files"):
            queue.add_task(
                core, "make", method="shell", options=TaskOptions(on=on), files=["x"], parent=by
            )


@pytest.mark.parametrize("in_task", [False, True])
def test_an_agent_gives_tasks_only_to_a_squad_that_stewards_made(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_task: bool
) -> None:
    kay = make_network(tmp_path)
    kay("squad", "add", "dev", "core", "scout")
    for name in ("scout", "core"):
        kay("tick", "--as", name)
    monkeypatch.setattr(launcher, "_is_needed", lambda _: False)
    if in_task:
        with opened(kay, "core") as core:
            monkeypatch.setenv("PEER_TASK", format_attempt_id(core, at_work(core)))

    async def add() -> None:
        async with agent(kay, "core") as one:
            assert "nobody is in" in await one("add_task", fails=True, text="noop", squad="art")
            await one("add_task", text="echo copper", squad="dev")

    play(add)
    with opened(kay, "core") as core:
        dispatch.dispatch_pending(core)
        [task] = homes.list_dispatched_tasks(core)
    assert (task.text, task.assignee) == ("echo copper", "scout@lab")
