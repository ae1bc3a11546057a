"""A password in a repository's ignored `.env` leaves through no import, lesson or task."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.code.git.task_commits import clean_message
from peer.coding.tasks.transfer.attempt_logs import mask_logs
from peer.service.tick.phases import run_tick
from soma_protocol.errors import SecretError
from tests.support.peer_cli import make_network
from tests.support.repositories import repo
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.lessons import list_lessons

__all__ = ["repo", "shop"]

pytestmark = pytest.mark.integration

PASSWORD = "plum-Tree7x29"


def write_password(top: Path) -> None:
    (top / ".git/info").mkdir(exist_ok=True)
    (top / ".git/info/exclude").write_text(".env\n")
    (top / ".env").write_text(f"export DB_PASSWORD='{PASSWORD}'\n")


def test_import_from_another_directory_skips_the_section_with_a_password(
    repo: Path, tmp_path: Path
) -> None:
    """SECRET-1."""
    write_password(repo)
    (repo / "notes.md").write_text(
        f"# Cache\nThe price cache is rebuilt daily.\n# Migrations\nMigrate with {PASSWORD}.\n"
    )
    peer = make_network(tmp_path / "machine")
    peer("knowledge", "import", str(repo / "notes.md"), "--everywhere", "--as", "core")
    published = peer("knowledge", "search", "--as", "core", "--json").stdout
    assert "price cache" in published
    assert PASSWORD not in published


def test_agent_cannot_put_the_password_of_its_repository_into_a_task(
    repo: Path, tmp_path: Path
) -> None:
    """SECRET-3."""
    write_password(repo)
    peer = make_network(tmp_path / "machine")
    peer.env |= {"PEER_AGENT": "core", "PEER_PROGRAM": "claude"}
    result = peer("do", f"Use {PASSWORD}.", "--repo", str(repo), code=SecretError.exit_code)
    assert "a password from .env" in result.stderr


def test_lesson_commit_message_and_log_of_a_task_are_masked(shop: RepositoryPeer) -> None:
    """SECRET-1, SECRET-3."""
    write_password(shop.repo)
    task = shop.add_task("Set the price.")
    shop.run_until_idle(f'echo 2 > price.txt; echo Done.; echo "LESSON: Migrate with {PASSWORD}."')
    run_tick(shop.peer)
    assert [body["text"] for body in list_lessons(shop.peer)] == ["Migrate with [secret]."]
    assert clean_message(shop.peer, task, f"Use {PASSWORD}").prose == "Use [secret]"
    assert mask_logs(shop.peer, task, {"log": PASSWORD.encode()}) == {"log": b"[secret]"}
