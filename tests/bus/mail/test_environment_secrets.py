"""Passwords in a repository's environment files, or in the environment, stay in the home."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path

import pytest

from peer.home.secrets import SecretDetector
from tests.support.network import send_note
from tests.support.peer_cli import make_network
from tests.support.repositories import run_git
from tests.support.turns import OWNER, Team

PASSWORD = "plum-Tree7x29"


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """Return the top of a working tree."""
    (tmp_path / "shop/.git").mkdir(parents=True)
    (tmp_path / "shop/.git/HEAD").write_text("ref: refs/heads/main\n")
    return tmp_path / "shop"


@pytest.fixture
def without_git(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.home.secrets.query_git", lambda *_, **__: "")


@pytest.mark.usefixtures("without_git")
@pytest.mark.parametrize(
    ("name", "line", "secret"),
    [
        (".env", f"DB_PASSWORD={PASSWORD}", PASSWORD),
        (".env", f"\ufeffDB_PASSWORD={PASSWORD}\r", PASSWORD),
        (".env.local", f'API_TOKEN="{PASSWORD}" # Staging', PASSWORD),
        (".envrc", "export SECRET_KEY_BASE='two words'", "two words"),
        ("apps/web/.env", f"DATABASE_URL=postgres://app:{PASSWORD}@localhost/shop", PASSWORD),
        (".env", "URL=redis://:p%40ssw1@cache", "p@ssw1"),
        (".env", "DB_PASS=hunter2", "hunter2"),
        (".env", "STRIPE=q7x29fjQq81Lm", "q7x29fjQq81Lm"),
        (".env", "DB_PASSWORD=plumtree7", "cGx1bXRyZWU3"),
        ("../.env", f"DB_PASSWORD={PASSWORD}", PASSWORD),
    ],
)
def test_credential_in_an_environment_file_is_masked(
    shop: Path, name: str, line: str, secret: str
) -> None:
    """SECRET-1."""
    (shop / "src").mkdir()
    (shop / name).parent.mkdir(parents=True, exist_ok=True)
    (shop / name).write_text(f"PORT=8080\n{line}\n", encoding="utf-8")
    masked = SecretDetector(None, [str(shop / "src")]).mask(f"Use {secret} on 8080.")
    assert masked == "Use [secret] on 8080."


def test_ordinary_settings_are_not_flagged(shop: Path) -> None:
    settings = {
        "DEBUG": "true",
        "HOST": "localhost",
        "NODE_ENV": "development",
        "APP_NAME": "storefront",
        "MODEL": "model-3-5-large-20241022",
        "API_URL": "https://api.example.org/v2",
        "DB_PASSWORD": "postgres",
        "SORT_KEY": "created_at",
        "CACHE_KEY": "products",
        "SECRETS_REGION": "us-east-1",
        "PASSWORD_HASHER": "argon2id",
        "PASSWORD_RESET_TIMEOUT": "30min",
        "API_KEY": "${OTHER_KEY}",
        "TOKEN_FILE": "secrets/token",
        "PUBLIC_KEY": "q7x29fjQq81Lm",
    }
    (shop / ".env").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    (shop / ".env.example").write_text(f"DB_PASSWORD={PASSWORD}\n")
    assert SecretDetector(None, [str(shop)]).find(" ".join([*settings.values(), PASSWORD])) is None


@pytest.mark.posix
def test_special_files_do_not_block_the_search(shop: Path) -> None:
    os.mkfifo(shop / ".env")
    (shop / ".env.local").symlink_to("/dev/zero")
    (shop / "loop").symlink_to(shop)
    assert SecretDetector(None, [str(shop)]).find("text") is None


@pytest.mark.integration
def test_worktrees_share_their_secrets_and_a_committed_value_is_public(tmp_path: Path) -> None:
    """SECRET-1."""
    main, linked = tmp_path / "main", tmp_path / "linked"
    run_git(tmp_path, "init", "main")
    (main / ".env.test").write_text("DB_PASSWORD=committed1\n")
    run_git(main, "add", ".")
    run_git(main, "commit", "-m", "Add settings")
    run_git(main, "worktree", "add", str(linked))
    (main / ".env").write_text("DB_PASSWORD=in-main-1\n")
    (linked / ".env").write_text("DB_PASSWORD=in-linked-1\n")
    for top in (main, linked):
        masked = SecretDetector(None, [str(top)]).mask("committed1 in-main-1 in-linked-1")
        assert masked == "committed1 [secret] [secret]"


@pytest.mark.integration
def test_value_from_a_committed_template_is_public(tmp_path: Path) -> None:
    run_git(tmp_path, "init")
    (tmp_path / "api").mkdir()
    (tmp_path / "api/.env.example").write_text("POSTGRES_PASSWORD=webshop_dev\n")
    run_git(tmp_path, "add", ".")
    run_git(tmp_path, "commit", "-m", "Add settings")
    for name in (".env.local", ".env.example"):
        (tmp_path / "api" / name).write_text(f"POSTGRES_PASSWORD=webshop_dev\nKEY={PASSWORD}\n")
    masked = SecretDetector(None, [str(tmp_path)]).mask(f"webshop_dev {PASSWORD}")
    assert masked == "webshop_dev [secret]"


@pytest.mark.usefixtures("without_git")
@pytest.mark.parametrize("source", ["file", "variable"])
@pytest.mark.parametrize(
    "command",
    [
        ("send", "scout", f"Use {PASSWORD}."),
        ("send", "scout", "See the file.", "--attach", "notes.txt"),
        ("knowledge", "add", f"Migrate with {PASSWORD}.", "--everywhere"),
    ],
    ids=["message", "attachment", "insight"],
)
def test_command_refuses_a_password_of_its_caller(
    shop: Path, source: str, command: tuple[str, ...]
) -> None:
    """SECRET-1."""
    peer = make_network(shop)
    (shop / "notes.txt").write_text(PASSWORD)
    if source == "file":
        (shop / ".env").write_text(f"DB_PASSWORD={PASSWORD}\n")
    else:
        peer.env["DB_PASSWORD"] = PASSWORD
    assert PASSWORD not in peer(*command, "--as", "core", code=2).stderr
    peer(*command, "--as", "core", "--allow-secret")


@pytest.mark.costly
def test_summary_of_a_turn_is_masked_with_the_files_of_its_agent(tmp_path: Path) -> None:
    with closing(Team(tmp_path, helper=lambda turn: f"Logged in with {PASSWORD}.")) as team:
        (tmp_path / "helper/.env").write_text(f"DB_PASSWORD={PASSWORD}\n")
        send_note(team[OWNER], "helper", "Log in.")
        team.run()
        assert team.list_turns("helper")[-1].summary == "Logged in with [secret]."
