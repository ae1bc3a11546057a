"""Finding the forge of a git remote."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.coding.forge.clients.errors import OutageError, UnknownForgeError
from peer.coding.forge.clients.locations import locate_forge
from peer.coding.forge.clients.tokens import StoredToken, store_token
from peer.home.http import HttpResponse
from peer.home.processes.subprocesses import CommandResult

MISSING = HttpResponse(404, {}, "", ())


@pytest.fixture(autouse=True)
def send(monkeypatch: pytest.MonkeyPatch) -> Mock:
    requests = Mock(side_effect=AssertionError("no request is expected"))
    monkeypatch.setattr("peer.coding.forge.clients.locations.send", requests)
    monkeypatch.setattr(
        "peer.coding.forge.clients.locations.run_command",
        lambda command, *_: CommandResult("hostname github.com\n" if "work" in command else ""),
    )
    return requests


@pytest.mark.parametrize(
    ("remote", "server_url"),
    [
        ("https://user:password@GitHub.com:443/team/app.git/", "https://github.com"),
        ("git@github.com:team/app.git", "https://github.com"),
        ("ssh://git@ssh.github.com:443/team/app", "https://github.com"),
        ("work:team/app", "https://github.com"),
        ("https://forge.example:3000/git/team/app", "https://forge.example:3000/git"),
        ("ssh://git@forge.example:2222/team/app.git", "https://forge.example:3000/git"),
    ],
)
def test_known_server_needs_no_request(remote: str, server_url: str, tmp_path: Path) -> None:
    store_token(StoredToken("gitea", "https://forge.example:3000/git", "x"), str(tmp_path))
    assert locate_forge(remote, str(tmp_path)).url == f"{server_url}/team/app"


@pytest.mark.parametrize(
    "remote",
    [
        "/srv/team/app.git",
        "C:/team/app",
        "file:///team/app",
        "ext::team/app",
        "ssh://-option/team/app",
        "git@gitlab.com:team/app",
        "https://github.com/team/..",
        "https://github.com/team/app/tree/main",
        "https://forge.example:port/team/app",
    ],
)
def test_other_remote_is_unknown_without_a_request(remote: str) -> None:
    with pytest.raises(UnknownForgeError):
        locate_forge(remote, "")


@pytest.mark.parametrize(
    ("responses", "kind"),
    [
        ([HttpResponse(200, {}, '{"version": "1.25.5"}', ())], "gitea"),
        ([HttpResponse(403, {}, '{"message": "Only signed in user"}', ())], "gitea"),
        ([MISSING, HttpResponse(401, {"x-github-enterprise-version": "3"}, "", ())], "github"),
    ],
)
def test_new_server_is_detected_without_credentials(
    send: Mock, responses: list[HttpResponse], kind: str
) -> None:
    """FORGE-2."""
    send.side_effect = responses
    assert locate_forge("https://user:password@forge.example/team/app", "").kind == kind
    for call in send.call_args_list:
        assert call.args[1].startswith("https://forge.example/api/")
        assert call.args[2] == {}


@pytest.mark.parametrize(
    ("remote", "status", "error"),
    [
        ("https://forge.example/team/app", 200, UnknownForgeError),
        ("https://forge.example/team/app", 503, OutageError),
        ("git@forge.example:team/app", 503, UnknownForgeError),
    ],
)
def test_outage_differs_from_another_kind_of_server(
    send: Mock, remote: str, status: int, error: type[Exception]
) -> None:
    send.side_effect = [HttpResponse(status, {}, "<html>", ())] * 2
    with pytest.raises(error):
        locate_forge(remote, "")
