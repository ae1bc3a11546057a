"""An agent keeps the login that only its owner's shell has, with the command that is printed."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

from peer.agents.connections.secrets import load_secret
from peer.agents.definition.engine_logins import find_login_command, load_logins, use_logins
from peer.engines.environment import build_user_environment
from tests.support.agent_machines import ADD, Machine, create_laptop

pytestmark = pytest.mark.costly

VALUE = "Zq7wLk29xTr4Bn8s"
SHOP = '[connections.shop]\nurl = "https://a.example"\nheaders.Key = "${ANTHROPIC_SHOP}"\n'


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    for name in ("find_sandbox_problem", "check_engines"):
        monkeypatch.setattr(f"peer.agents.definition.engine_keys.{name}", lambda *_: ())
    options = "peer.agents.definition.engine_options"
    monkeypatch.setattr(f"{options}.list_installed_engines", lambda _, names: [*names])
    monkeypatch.setattr(f"{options}.lacks_login", lambda *_: False)
    monkeypatch.setattr("peer.engines.environment._is_user_shell", lambda _: True)
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop("config", "set", "api.paid", "yes")
    return laptop


@pytest.mark.parametrize(
    ("engine", "key"), [("claude", "CLAUDE_CODE_OAUTH_TOKEN"), ("codex", "CODEX_API_KEY")]
)
def test_printed_command_stores_the_shells_login(laptop: Machine, engine: str, key: str) -> None:
    shell = {key: VALUE}
    warnings = laptop(*ADD, "clerk", "clerk", "--engine", engine, "--yes", env=shell).stderr
    [warning] = [line for line in warnings.splitlines() if "only your shell has" in line]
    laptop(*shlex.split(warning.split("`")[1])[1:], env=shell)
    with laptop.open("clerk") as clerk, laptop.open("kay") as host, use_logins(clerk.folder):
        assert os.environ[key] == VALUE
        assert load_secret(clerk, key) is None  # No connection can name it.
        assert key not in build_user_environment(str(laptop.home))  # Nor does a teammate get it.
        assert f"peer agent secret clerk {key}" in find_login_command(
            host, "clerk", clerk.folder, engine
        )
    again = laptop(*ADD, "clerk", "--engine", f"{engine}:other", "--yes", env=shell)
    assert "only your shell has" not in again.stderr
    laptop("agent", "secret", "clerk", key, "--delete")
    with laptop.open("clerk") as clerk:
        assert load_logins(clerk.folder) == {}


def test_connections_secret_never_reaches_the_engine(laptop: Machine) -> None:
    (laptop.base / "clerk").mkdir()
    (laptop.base / "clerk/agent.toml").write_text(f'engine = "claude"\n{SHOP}')
    laptop(*ADD, "clerk", "clerk", "--yes")
    laptop("agent", "secret", "clerk", "ANTHROPIC_SHOP", "--file", "-", stdin=VALUE)
    with laptop.open("clerk") as clerk:
        assert (load_secret(clerk, "ANTHROPIC_SHOP"), load_logins(clerk.folder)) == (VALUE, {})
