"""A sandboxed turn reads a copy of the last commit of each of its agent's repositories."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.agents.runner import lifecycle
from peer.agents.runner.context import RunningTurn
from peer.agents.turns.store import TurnResult
from peer.bus.mail.hooks import SenderFields
from peer.bus.mail.send import ItemOptions, compose_item
from soma_protocol.messages import Question
from tests.agents.conftest import make_team
from tests.support.agents.office import SANDBOXED
from tests.support.homes import origins
from tests.support.repositories import run_git
from tests.support.turns import OWNER, Team

__all__ = ["make_team"]
pytestmark = pytest.mark.integration


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    shop = tmp_path / "shop"
    (shop / "coder").mkdir(parents=True)
    run_git(shop, "init", "-q")
    (shop / "link").symlink_to("/etc/passwd")
    commit(shop, {"price.txt": "10", ".env": "KEY", "coder/AGENTS.md": "Code."})
    return shop


@pytest.fixture
def team(make_team, shop: Path, monkeypatch) -> Team:
    monkeypatch.setattr("peer.agents.runner.launcher.start_turn", lambda *_: None)
    team: Team = make_team(coder=lambda turn: None)
    team.configure("coder", **SANDBOXED, directory=str(shop / "coder"), repositories=(str(shop),))
    return team


def commit(shop: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (shop / name).write_text(text)
    run_git(shop, "add", "-A")
    run_git(shop, "-c", "user.name=A", "-c", "user.email=a@example.org", "commit", "-qm", "Edit")


def grant_folders(team: Team, **fields):
    """Take a turn for a question with some fields in its head, and return its folders."""
    owner, agent = team[OWNER], team["coder"]
    item = compose_item(owner, Question(text="Read."), ItemOptions(sender=SenderFields(**fields)))
    origins.queue_item(owner, item, agent.address)
    team.clock.advance(20_000)
    team.network.tick(OWNER)
    team.network.tick("coder")
    turn = lifecycle.begin_turn(agent)
    assert turn
    granted = RunningTurn(agent, owner, turn.id).granted_folders
    lifecycle.end_turn(agent, turn.id, TurnResult())
    return granted


def read_files(folder: str) -> dict[str, str]:
    files = filter(Path.is_file, Path(folder).rglob("*"))
    return {path.relative_to(folder).as_posix(): path.read_text() for path in files}


def test_turn_reads_the_last_commit_whatever_else_lies_in_the_repository(team, shop) -> None:
    """TEAM-83."""
    for number in range(500):
        (shop / f"[{number}].log").touch()
    [copy] = grant_folders(team).read_only
    (shop / "token.txt").write_text("KEY")
    committed = {"price.txt": "10", "coder/AGENTS.md": "Code.", "link": "/etc/passwd"}
    assert read_files(copy) == committed
    run_git(shop, "clean", "-fq")
    (shop / "link").unlink()
    commit(shop, {"price.txt": "12"})
    assert grant_folders(team).read_only == [copy]
    assert read_files(copy) == {"price.txt": "12", "coder/AGENTS.md": "Code."}


def test_turn_for_an_outsider_reads_no_repository(team) -> None:
    """TEAM-83."""
    assert grant_folders(team).read_only
    assert grant_folders(team, wake_depth=1, agent="turn", origin="a" * 25 + "q").read_only == []


def test_unreadable_repository_is_reported(team, shop) -> None:
    (shop / ".git").rename(shop / "old")
    granted = grant_folders(team)
    assert (granted.read_only, "not a git repository" in granted.remarks[0]) == ([], True)


def test_too_large_repository_is_reported(team, monkeypatch) -> None:
    monkeypatch.setattr("peer.coding.tasks.turns.reading.MAX_COPY_BYTES", 10)
    granted = grant_folders(team)
    assert (granted.read_only, "let a task read it" in granted.remarks[0]) == ([], True)
