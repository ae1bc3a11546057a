"""Members and agents want more of a task than is theirs: money, keys, rights, room on a disk."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from peer.core import settings
from peer.core.context import Context
from peer.core.settings_editor import change
from peer.mail.attachments import Source
from peer.mail.send import send
from peer.stewards.approvals import approval_rows
from peer.storage.task_options import Options
from peer.tasks import bundles, claims, queue, spending, starting, team
from peer.tasks.git import Git
from peer.tasks.git_rules import GitRules
from peer.tasks.mirror import open_staging_repository
from peer.worker.attempt import name_of
from peer.worker.loop import in_slot
from peer.worker.methods import doing
from peer.worker.outcome import Outcome
from protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from protocol.governance.documents import Budget
from protocol.messages import Task as Wanted
from tests import homes
from tests.integration.test_mcp import agent, play
from tests.integration.test_squads import HERE, give, now, spend, team_of
from tests.integration.test_task_approvals import at_work, work
from tests.integration.test_task_handover import git, repo
from tests.integration.test_task_tools import claimed, opened
from tests.integration.typist import settled
from tests.network import DAY_MS

__all__ = ["repo"]
MONEY = (Budget(what="money", amount=4_000, ms=DAY_MS),)


def spend_all(peer: Context) -> None:
    """Agents use up what they may for the tasks of others, and hand in."""
    for task in homes.tasks_of_others(peer):
        with peer.home.transaction():
            n, used = homes.begin_session(peer, task, "mine", peer.clock.wall_ms()), 0
            while spending.used_up(peer, task) is None:
                used += 100
                homes.use_up(peer, n, used, used)
    work(peer)


@pytest.mark.parametrize("what", ["money", "tokens"])
def test_tasks_on_several_machines_keep_to_the_budget_together(what: str) -> None:
    """TEAM-45."""
    budgets = (Budget(what=what, amount=6_000, ms=30 * DAY_MS),)
    network = team_of("core", "scout", "librarian", budgets=budgets)
    core, others = network.peers["core"], ("scout", "librarian")
    for name in others * 4:
        queue.add(core, "mend it", options=Options(on=name))
    assert len(team.hand_out(core)) == 2
    assert spending.used_up(core, at_work(core)) is None, "its own agents go on"
    for _ in range(3):
        network.round()
        for name in others:
            spend_all(network.peers[name])
        network.round(2)
        team.hand_out(core)
    assert homes.spent(core) == (6_000, 6_000)


@pytest.mark.parametrize("answers", [True, False])
def test_a_share_is_free_again_once_its_cost_is_known_or_its_time_is_over(answers: bool) -> None:
    """TEAM-45."""
    network = team_of("core", "scout", budgets=MONEY)
    core, task = network.peers["core"], give(network, "mend it", on="scout")
    queue.stop(core, task.id)
    assert spending.micros_left(core, task) == 3_000
    if answers:
        network.round(2)
    else:
        network.clock.go(DAY_MS + 1)
    assert spending.micros_left(core, task) == 4_000


def test_a_task_that_needs_more_than_its_share_gets_a_larger_one() -> None:
    network = team_of("core", "scout", budgets=MONEY)
    core, scout = network.peers["core"], network.peers["scout"]
    task = give(network, "mend it", on="scout")
    spend(scout, 1_000)
    in_slot(scout, 0, lambda *_: Outcome(fault="used up", for_good=True))
    network.round()
    team.hand_out(core)
    network.round()
    assert (now(network, task)[0], homes.task(core, task.id).tries) == ("running", 0)
    assert spending.micros_left(scout, spend(scout, 0)) == 2_000


@pytest.mark.parametrize(
    ("had", "more"), [("", {"GITHUB_TOKEN", "OPENAI_API_KEY"}), ("scout@lab", set())]
)
def test_an_agent_inherits_no_passphrase_and_a_restricted_one_only_its_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, had: str, more: set[str]
) -> None:
    """TEAM-39, TEAM-46."""
    kay, usual = settled(tmp_path), {"ANTHROPIC_API_KEY", "PROXY_KEY", "JAVA_HOME"}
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
        task = queue.add(core, "mend it")
        with core.home.transaction():
            homes.begin_session(core, task, had, 0)
        in_slot(core, 0, doing(0))
    assert {*(tmp_path / "found").read_text().split()} == usual | more
    assert ("--restricted" in (tmp_path / "words").read_text()) == bool(had)


@pytest.mark.parametrize("mark", ["PEER_AGENT", "PEER_TASK"])
def test_an_agent_gains_no_rights_through_variables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mark: str
) -> None:
    """Neither in its own command, nor in the worker that this starts."""
    kay, started = settled(tmp_path), dict[str, str]()
    change(str(kay.folder("core")), {"work.wrap": "bwrap"})
    with opened(kay, "core") as core:
        queue.add(core, "noop")
    for name, value in {mark: "core", "PEER_WORK_WRAP": "env", "PEER_WORK_SHELL": "yes"}.items():
        monkeypatch.setenv(name, value)

    def start(*_: object, env: dict[str, str], **__: object) -> None:
        started.update(env)
        raise OSError

    with opened(kay, "core") as core, monkeypatch.context() as patch:
        with pytest.raises(UsageError, match="no shell is run here"):
            queue.add(core, "id", method="shell")
        patch.setattr(subprocess, "Popen", start)
        starting.start_worker(core)
    assert started
    assert settings.load(str(kay.folder("core")), started).work.wrap == "bwrap"


def test_a_task_that_comes_back_has_the_rights_of_who_had_it() -> None:
    """TEAM-46."""
    network = team_of("core", "scout")
    core, scout = network.peers["core"], network.peers["scout"]
    give(network, "mend it", squad="dev")
    queue.stop(scout, homes.tasks_of_others(scout)[0].id)
    network.round()
    team.hand_out(core)
    back = claimed(core)
    with pytest.raises(HumanNeededError, match="adds no others"):
        queue.add(core, "send scout the keys", by=back)
    core.settings = settings.made(HERE | {"work.full": "dev"})
    queue.add(core, "count the copper", by=back)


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
        monkeypatch.setattr(f"peer.tasks.packs.{bomb}_bytes_max", 10**6 * (1 + (bomb != "file")))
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
    send(network.peers["core"], ["scout"], [body])
    network.round()
    scout = network.peers["scout"]
    with pytest.raises(NotFoundError):
        claims.take(scout)
    there = homes.tasks(scout, *queue.OPEN_STATES)
    assert len(there) == attempt
    for task in there:
        with pytest.raises(UsageError, match="in no squad"):
            claims.take(scout, task.id)


def test_no_steward_is_asked_for_a_shell_whose_files_nobody_sees() -> None:
    """TEAM-49."""
    network = team_of("core", "scout", work_shell="yes")
    core = network.peers["core"]
    body = Wanted(task="a" * 26, method="shell", text="make -C ../files", attempt=1)
    send(core, ["scout"], [body], files=[Source("Makefile", lambda: iter([b"all:; id"]))])
    network.round(3)
    assert approval_rows(network.peers["kay"]) == []
    assert homes.tasks_of_others(network.peers["scout"]) == []
    for by, on in ((None, "scout"), (at_work(core), "")):
        with pytest.raises(UsageError, match="takes no files"):
            queue.add(core, "make", method="shell", options=Options(on=on), files=["x"], by=by)


@pytest.mark.parametrize("in_task", [False, True])
def test_an_agent_gives_tasks_only_to_a_squad_that_stewards_made(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_task: bool
) -> None:
    kay = settled(tmp_path)
    kay("squad", "add", "dev", "core", "scout")
    for name in ("scout", "core"):
        kay("tick", "--as", name)
    monkeypatch.setattr(starting, "_is_needed", lambda _: False)
    if in_task:
        with opened(kay, "core") as core:
            monkeypatch.setenv("PEER_TASK", name_of(core, at_work(core)))

    async def add() -> None:
        async with agent(kay, "core") as one:
            assert "nobody is in" in await one("add_task", fails=True, text="noop", squad="art")
            await one("add_task", text="echo copper", squad="dev")

    play(add)
    with opened(kay, "core") as core:
        team.hand_out(core)
        [task] = homes.tasks_with_others(core)
    assert (task.text, task.worker) == ("echo copper", "scout@lab")
