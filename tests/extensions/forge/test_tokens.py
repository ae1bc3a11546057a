"""Tokens reach only their own server (FORGE-2) and stay out of other text (FORGE-3)."""

from __future__ import annotations

import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.extensions.forge.clients.connection import log_in, open_forge
from peer.extensions.forge.clients.errors import BadTokenError, RefusedError
from peer.extensions.forge.clients.records import ForgeKind, ForgeLocation
from peer.extensions.forge.clients.tokens import (
    StoredToken,
    find_token,
    git_environment,
    store_token,
)
from peer.kernel.base.agent_access import SECRET_FILES
from peer.kernel.base.secrets import mask_own_secrets
from peer.kernel.base.subprocesses import CommandResult
from tests.support.forge.fake import FakeForge

TOKEN = "0123456789" * 4
LOCATION = FakeForge().location


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr("peer.extensions.forge.clients.tokens.find_program", lambda name: None)
    monkeypatch.setenv("GH_HOST", "enterprise.example")
    monkeypatch.setenv("GITEA_SERVER_URL", f"{LOCATION.server_url}/")
    for name in ("GH_TOKEN", "GH_ENTERPRISE_TOKEN", "GITEA_TOKEN"):
        monkeypatch.setenv(name, name)
    return str(tmp_path / "peers" / "core")


@pytest.mark.parametrize(
    ("kind", "server_url", "expected"),
    [
        ("github", "https://github.com", "GH_TOKEN"),
        ("github", "https://enterprise.example", "GH_ENTERPRISE_TOKEN"),
        ("github", "https://github.com.example", ""),
        ("gitea", "https://forge.example", "GITEA_TOKEN"),
        ("gitea", "http://forge.example", ""),
        ("gitea", "https://forge.example:3000", ""),
        ("gitea", "https://stored.example/git", TOKEN),
        ("gitea", "https://stored.example", ""),
    ],
)
def test_token_is_bound_to_its_server(
    home: str, kind: ForgeKind, server_url: str, expected: str
) -> None:
    store_token(StoredToken("gitea", "https://stored.example/git", False, TOKEN), home)
    assert find_token(ForgeLocation(kind, server_url, "team", "app"), home) == expected


def test_gh_is_asked_for_one_host_without_other_tokens(
    home: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    gh = Mock(return_value=CommandResult(f"{TOKEN}\n"))
    monkeypatch.setattr("peer.extensions.forge.clients.tokens.find_program", lambda name: name)
    monkeypatch.setattr("peer.extensions.forge.clients.tokens.run_command", gh)
    assert find_token(ForgeLocation("github", "http://other.example", "a", "b"), home) == ""
    assert find_token(ForgeLocation("github", "https://other.example", "a", "b"), home) == TOKEN
    command, *_, environment = gh.call_args.args
    assert command[-2:] == ["--hostname", "other.example"]
    assert "GH_ENTERPRISE_TOKEN" not in environment


def test_variable_replaces_its_copy_but_not_an_explicit_token(
    home: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "peer.extensions.forge.clients.connection.GiteaForge", lambda *_: FakeForge()
    )
    for variable, given, expected in (
        ("first", "", "first"),
        ("second", "", "second"),
        ("", "", "second"),
        ("third", "explicit\n", "explicit"),
        ("fourth", "", "explicit"),
    ):
        monkeypatch.setenv("GITEA_TOKEN", variable)
        log_in(LOCATION, home, given)
        monkeypatch.delenv("GITEA_TOKEN")  # A scheduled poll lacks it.
        assert find_token(LOCATION, home) == expected


def test_missing_or_damaged_token_is_a_bad_token(home: str) -> None:
    store_token(StoredToken("gitea", LOCATION.server_url, False, TOKEN), home)
    next(Path(home).iterdir()).write_text("{")
    for location in (LOCATION, ForgeLocation("gitea", "https://other.example", "a", "b")):
        with pytest.raises(BadTokenError):
            open_forge(location, home)


def test_stored_token_is_masked_and_denied_to_agents(home: str) -> None:
    store_token(StoredToken("gitea", LOCATION.server_url, False, TOKEN), home)
    assert TOKEN not in mask_own_secrets(f"Use {TOKEN}.", Mock(folder=home))
    assert any(map(next(Path(home).iterdir()).match, SECRET_FILES))


@pytest.mark.integration
def test_neither_git_nor_the_api_takes_the_token_elsewhere(home: str) -> None:
    requests: set[tuple[str, bool]] = set()

    class Redirector(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            site = self.path.split("/")[1]
            requests.add((site, "Authorization" in self.headers))
            self.send_response(302 if site == "forge" else 404)
            self.send_header("Location", f"/elsewhere{self.path}")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Redirector) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            root = f"http://127.0.0.1:{server.server_port}/forge"
            location = ForgeLocation("gitea", root, "team", "app")
            store_token(StoredToken("gitea", root, False, TOKEN), home)
            environment = git_environment(location, home, os.environ)
            for url in (location.url, f"{root}ry/team/app"):
                subprocess.run(["git", "ls-remote", url], cwd=home, env=environment)
            with pytest.raises(RefusedError):
                open_forge(location, home).get_account()
        finally:
            server.shutdown()

    assert requests == {("forge", True), ("forgery", False)}
