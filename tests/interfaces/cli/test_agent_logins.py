"""The `oauth` table in `agent.toml`, and the commands that log in."""

from __future__ import annotations

import re
import tomllib
from functools import partial
from pathlib import Path

import pytest

from peer.agents.connections.oauth import fetch_access_token
from peer.agents.definition.config import load_agent_config
from tests.support.agent_machines import ADD, Machine, create_laptop
from tests.support.servers.oauth_provider import CLIENT_SECRET, OAuthProvider
from tests.support.terminal import Terminal, open_terminal

pytestmark = pytest.mark.integration

URL = 'url = "https://shop.example.org/api"\n'
OAUTH = (
    'oauth = { authorize = "https://id.example.org/login?access_type=offline",'
    ' token = "https://id.example.org/token", client_id = "own-7",'
    ' client_secret = "${CLIENT_SECRET}", scopes = ["orders.write"] }\n'
)
SHOP = f'run = "cat"\n[connections.shop]\n{URL}{OAUTH}'
BAD_EDITS = [
    ("https://id.example.org/login", "http://id.example.org/login"),
    ("https://id.example.org/token", "http://localhost.example.org/token"),
    ("https://id.example.org/token", "https://kay@id.example.org/token"),
    ("https://shop", "http://shop"),
    ("/token", "/token?key=${KEY}"),
    ("${CLIENT_SECRET}", CLIENT_SECRET),
    ("access_type=offline", "state=fixed"),
    ("access_type=offline", "redirect_uri=http://localhost:port"),
    (' client_id = "own-7",', ""),
    ('"own-7"', "7"),
    ("scopes", "scope"),
    ('["orders.write"]', '"orders.write"'),
    (URL, 'mcp = ["uvx", "server"]\n'),
    (URL, URL + 'headers = { authorization = "Bearer ${KEY}" }\n'),
]


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    laptop = create_laptop(tmp_path, monkeypatch)
    (laptop.base / "clerk").mkdir()
    return laptop


def apply(laptop: Machine, text: str, *options: str, code: int = 0) -> str:
    """Write and apply the clerk's file, and return the confirmation or the error on one line."""
    (laptop.base / "clerk/agent.toml").write_text(text)
    return " ".join(laptop(*ADD, "clerk", "clerk", *options, code=code).stderr.split())


def has_shown_pages(terminal: Terminal, count: int) -> bool:
    return terminal.read_screen().count("press Enter.") == count


def test_unsafe_or_incomplete_client_is_refused_without_its_secret(laptop: Machine) -> None:
    """LOGIN-7."""
    for old, new in BAD_EDITS:
        error = apply(laptop, SHOP.replace(old, new), "--yes", code=2)
        assert ("connections.shop.oauth" in error, CLIENT_SECRET in error) == (True, False), new


def test_grant_is_shown_and_a_missing_login_is_reported(laptop: Machine) -> None:
    """LOGIN-3, LOGIN-8."""
    shown = apply(laptop, SHOP, code=6)
    assert all(text in shown for text in ("id.example.org/login", "/token", "orders.write"))
    apply(laptop, SHOP, "--yes")
    laptop("agent", "secret", "clerk", "shop", code=1)  # No login begins without the secret.
    laptop("agent", "secret", "clerk", "CLIENT_SECRET", "--file", "-", stdin=CLIENT_SECRET)
    (file := laptop.base / "clerk/agent.toml").unlink()
    added = laptop(*ADD, "clerk", "--json").json
    assert (added["changed"], added["missing_logins"]) == (False, ["shop"])
    assert tomllib.loads(file.read_text()) == tomllib.loads(SHOP)
    for command in (("agent", "show", "clerk"), ("status",), ("doctor",)):
        assert "peer agent secret clerk shop" in laptop.run([*command, "--json"]).stdout, command
    assert "NEW place" not in apply(laptop, SHOP.replace("/api", "/v2"), code=6)
    assert "NEW place" in apply(laptop, SHOP.replace("/token", "/other"), code=6)


@pytest.mark.posix
def test_add_at_a_terminal_asks_for_each_secret_and_takes_long_addresses(laptop: Machine) -> None:
    """LOGIN-1, LOGIN-8."""
    with OAuthProvider().serve() as provider:
        table = (URL + OAUTH).replace("https://id.example.org", provider.url)
        table = table.replace("offline", f"offline&redirect_uri={provider.redirect_uri}")
        second = table.replace("CLIENT_SECRET", "OTHER")
        apply(laptop, f'run = "cat"\n[connections.a]\n{table}[connections.b]\n{second}', "--yes")
        command = list(map(str, laptop.build_argv(*ADD, "clerk")))
        with open_terminal(command, laptop.base, laptop.environment) as terminal:
            for key in ("CLIENT_SECRET", "OTHER"):
                terminal.wait_for_text(f"Paste {key}")
                terminal.paste(f"{CLIENT_SECRET}\n")
            for count in (1, 2):
                terminal.wait_until(partial(has_shown_pages, terminal, count), "the login page")
                url = re.findall(r"http\S+state=\S+", terminal.read_screen())[-1]
                terminal.paste(provider.approve_login(url).replace("?", f"?a={'b' * 5000}&") + "\n")
            terminal.wait_for_exit()
    with laptop.open("clerk") as agent:
        connections = load_agent_config(agent.home).connections
        assert [fetch_access_token(agent, each) for each in connections] == provider.access_tokens
    apply(laptop, 'run = "cat"\n', "--yes")
    laptop("agent", "secret", "clerk", "a", "--delete")
    laptop("agent", "secret", "clerk", "a", "--delete", code=3)
