"""Tokens reach only their own server (FORGE-2) and stay out of other text (FORGE-3)."""

from __future__ import annotations

import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.coding.forge.clients.connection import open_forge
from peer.coding.forge.clients.errors import BadTokenError, RefusedError
from peer.coding.forge.clients.records import ForgeKind, ForgeLocation
from peer.coding.forge.clients.tokens import (
    StoredToken,
    find_token,
    git_environment,
    store_token,
)
from peer.home.agent_access import SECRET_FILES
from peer.home.secrets import mask_own_secrets
from tests.support.forge.fake import FakeForge

TOKEN = "0123456789" * 4
LOCATION = FakeForge().location


@pytest.fixture
def home(tmp_path: Path) -> str:
    return str(tmp_path / "peers" / "core")


@pytest.mark.parametrize(
    ("kind", "server_url", "expected"),
    [
        ("gitea", "http://stored.example/git", ""),
        ("gitea", "https://stored.example:3000/git", ""),
        ("gitea", "https://stored.example/git", TOKEN),
        ("gitea", "https://stored.example", ""),
    ],
)
def test_token_is_bound_to_its_server(
    home: str, kind: ForgeKind, server_url: str, expected: str
) -> None:
    store_token(StoredToken("gitea", "https://stored.example/git", TOKEN), home)
    assert find_token(ForgeLocation(kind, server_url, "team", "app"), home) == expected


def test_missing_or_damaged_token_is_a_bad_token(home: str) -> None:
    store_token(StoredToken("gitea", LOCATION.server_url, TOKEN), home)
    next(Path(home).iterdir()).write_text("{")
    for location in (LOCATION, ForgeLocation("gitea", "https://other.example", "a", "b")):
        with pytest.raises(BadTokenError):
            open_forge(location, home)


def test_stored_token_is_masked_and_denied_to_agents(home: str) -> None:
    store_token(StoredToken("gitea", LOCATION.server_url, TOKEN), home)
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
            store_token(StoredToken("gitea", root, TOKEN), home)
            environment = git_environment(location, home, os.environ)
            for url in (location.url, f"{root}ry/team/app"):
                subprocess.run(["git", "ls-remote", url], cwd=home, env=environment)
            with pytest.raises(RefusedError):
                open_forge(location, home).get_account()
        finally:
            server.shutdown()

    assert requests == {("forge", True), ("forgery", False)}
