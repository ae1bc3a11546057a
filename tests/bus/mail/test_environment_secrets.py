"""Passwords in a repository's environment files, or in the environment, stay in the home."""

from __future__ import annotations

import os
from contextlib import closing
from itertools import product
from pathlib import Path
from unittest.mock import patch

import pytest

from peer.home.keys import list_key_material
from peer.home.secrets import SecretDetector
from peer.platform import file_search
from soma_protocol.canonical import encode_base64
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
@pytest.mark.usefixtures("without_git")
@pytest.mark.parametrize("change", ["created", "nested", "moved", "edited", "damaged"])
def test_repeated_search_lists_only_changed_directories_and_misses_nothing(
    shop: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """SECRET-1."""
    monkeypatch.setattr(file_search, "_MIN_AGE_MS", -60_000)
    monkeypatch.setattr(file_search, "list_devices_with_change_times", lambda: {shop.stat().st_dev})
    for number in range(40):
        (shop / f"apps/{number}").mkdir(parents=True)
    app = shop / "apps/7"
    (app / ".env.local").touch()
    peer = make_network(shop)
    command = ("send", "scout", f"Use {PASSWORD}.", "--as", "core")
    peer(*command)

    before = app.stat()
    line = f"DB_PASSWORD={PASSWORD}\n"
    if change in ("nested", "moved"):
        (shop.parent / "other").mkdir()
        (shop.parent / "other/.env").write_text(line)
        (shop.parent / "other").rename(app / "api" if change == "nested" else shop / "apps/8")
    else:
        (app / (".env" if change == "created" else ".env.local")).write_text(line)
    if change == "damaged":
        [cache] = shop.rglob("listings-*.cache")
        cache.write_bytes(cache.read_bytes().replace(b".env.local", b".env.other"))
    elif change == "created":
        os.utime(app, ns=(before.st_atime_ns, before.st_mtime_ns))  # An unpacked archive does this.
    with patch("os.scandir", wraps=os.scandir) as scandir:
        peer(*command, code=2)
    listed = {str(call.args[0]) for call in scandir.call_args_list}
    assert (f"{shop}/apps/9/" in listed) == (change == "damaged")


@pytest.mark.parametrize(("device", "age_s"), [(1, 1), (2, 60)], ids=["recent", "unknown disk"])
def test_search_does_not_rely_on_a_change_time_that_may_stay_the_same(
    shop: Path, monkeypatch: pytest.MonkeyPatch, device: int, age_s: int
) -> None:
    stamp = [device, 1, (100 - age_s) * 10**9]
    monkeypatch.setattr(file_search, "_read_stamp", lambda _: stamp)
    monkeypatch.setattr(file_search, "_MIN_NEW_LISTINGS", 1)
    monkeypatch.setattr(file_search, "list_devices_with_change_times", lambda: {1})
    cache = file_search.ListingCache(str(shop.parent), str(shop), "", now_ms=100_000)
    assert not file_search.search_files(str(shop), list, [".git"], 9, cache)
    (shop / ".env").touch()
    assert file_search.search_files(str(shop), list, [".git"], 9, cache) == [str(shop / ".env")]


def test_shortest_part_of_a_key_is_found_at_every_alignment(tmp_path: Path) -> None:
    """SECRET-2."""
    with closing(Team(tmp_path)) as team:
        owner = team[OWNER]
        part = encode_base64(list_key_material(str(owner.folder))[0][3:12])
        detector = SecretDetector(owner)
        for before, after in product(range(8, 24), range(4)):
            assert detector.mask_own(f"é {'x' * before}{part}{'x' * after}") == "é [secret]"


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
