"""A repository gives an agent's task nothing that the agent itself lacks."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from peer import Turn
from peer.coding.tasks.repository.copies import withholds_copies
from peer.coding.tasks.turns.tasks import add_task
from soma_protocol.errors import HumanNeededError
from tests.agents.conftest import make_team
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.turns import OWNER, Team

__all__ = ["make_team"]

pytestmark = pytest.mark.integration


def test_task_gets_only_the_grants_of_its_agent(make_team, tmp_path: Path) -> None:
    """TEAM-80, TEAM-81."""
    shop = tmp_path / "shop"
    shop.mkdir()
    (shop / ".peer.toml").write_text('hosts = ["db.example.org"]\ncopy = [".env"]\n')
    (shop / ".gitignore").write_text(".env\n")
    (shop / ".env").write_text("MODE=test\n")
    run_git(shop, "init", "--initial-branch=main")
    run_git(shop, "add", ".")
    run_git(shop, "-c", "user.name=kay", "-c", "user.email=kay@example.org", "commit", "-m", "Go")

    def delegate(turn: Turn) -> None:
        with suppress(HumanNeededError):
            add_task(turn.peer.local, "Raise the price", repository=str(shop))

    team: Team = make_team(books=delegate)
    host = team[OWNER]
    engine = {"function": "", "engines": ("codex",)}
    for hosts in ((), ("db.example.org",)):
        team.configure("books", repositories=(str(shop),), hosts=hosts, **engine)
        team.api().send("books", "Go on.")
        team.run()
        assert len(homes.list_agent_tasks(host, "books")) == len(hosts)
    [task] = homes.list_agent_tasks(host, "books")
    assert not task.is_finished
    assert withholds_copies(host, homes.get_merge_queue(host, task), task)
    team.configure("books", hosts=("db.example.org",), **engine)
    team.network.tick(OWNER)
    assert homes.get_task(host, task.id).state == "cancelled"
