"""The parts of the user's setup that Gemini CLI and opencode get, and the tasks that may see it."""

from __future__ import annotations

import getpass
import hashlib
import json
import os
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from peer.coding.tasks.policy.confinement import is_own_task
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.engines.acp.engine import CustomAcpEngine
from peer.engines.programs.gemini.login import load_gemini_login
from peer.engines.programs.opencode.login import load_opencode_login
from peer.engines.selection.engines import load_engines
from peer.engines.selection.login_exposure import find_login_refusal
from peer.home.config.settings import build_settings
from peer.home.local_peer import LocalPeer
from peer.platform.shell import quote_argument
from soma_protocol.errors import UsageError
from tests.support.agents.config_files import write_files
from tests.support.network import FolderNetwork
from tests.support.tasks import submit
from tests.support.tasks.engine_choice import name_engine

Json = dict[str, Any]
CONFIG = ".config/opencode/opencode.jsonc"
ACCOUNTS = ".local/share/opencode/auth.json"
LOCAL_MODEL = {"provider": {"ollama": {"options": {"baseURL": "http://localhost:11434/v1"}}}}
GOOGLE_ACCOUNT = {".gemini/oauth_creds.json": {"refresh_token": "token"}}


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty home, in an environment without any login."""
    for name in list(os.environ):
        if name != "PATH" and not name.startswith(("PEER_", "PYTEST_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.setenv("USER", "kay")
    return tmp_path / "user"


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[LocalPeer]:
    network = FolderNetwork(tmp_path, ("core",))
    yield network.peers["core"]
    network.close()


def test_gemini_with_a_google_account_gets_no_api_key(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GEMINI_CLI_HOME", str(home / "work"))
    monkeypatch.setenv("GEMINI_API_KEY", "key")
    write_files(home / "work", GOOGLE_ACCOUNT)
    login = load_gemini_login()
    assert (login.variables, list(login.files)) == ({}, ["oauth_creds.json"])
    assert login.endpoints == (
        "https://cloudcode-pa.googleapis.com",
        "https://oauth2.googleapis.com",
    )


def test_gemini_that_was_logged_out_does_not_fall_back_to_a_billed_key(home: Path) -> None:
    settings = '{"security": {"auth": {"selectedType": "oauth-personal"}}} // A comment.'
    write_files(home, {".gemini/settings.json": settings, ".env": "GEMINI_API_KEY=key"})
    assert load_gemini_login().variables == {}


def test_gemini_takes_only_its_own_variables_from_an_env_file(home: Path) -> None:
    text = "export GEMINI_API_KEY='a#b'\nDATABASE_URL=x\nGEMINI_MODEL=flash # Cheap.\n"
    write_files(home, {".gemini/.env": text})
    login = load_gemini_login()
    assert (login.variables, login.model) == ({"GEMINI_API_KEY": "a#b"}, "flash")


def test_gemini_takes_only_its_key_from_the_encrypted_store(home: Path) -> None:
    entry = json.dumps({"token": {"accessToken": "key"}})
    entries = {"gemini-cli-api-key": {"default-api-key": entry}, "gemini-cli-oauth": {"mail": "x"}}
    salt = f"{socket.gethostname()}-{getpass.getuser()}-gemini-cli".encode()
    key = hashlib.scrypt(b"gemini-cli-oauth", salt=salt, n=16384, r=8, p=1, dklen=32)
    sealed = AESGCM(key).encrypt(bytes(12), json.dumps(entries).encode(), None)
    content = ":".join(part.hex() for part in (bytes(12), sealed[-16:], sealed[:-16]))
    write_files(home, {".gemini/gemini-credentials.json": content})
    login = load_gemini_login()
    assert (login.variables, login.files) == ({"GEMINI_API_KEY": "key"}, {})


@pytest.mark.parametrize(
    ("model", "expected_model", "endpoint"),
    [
        ("", "groq/recent", "https://api.groq.com"),
        ("small", "groq/small", "https://api.groq.com"),
        ("listed/a/b", "listed/a/b", "https://listed.example/v1"),
        ("ollama/qwen", "ollama/qwen", "http://localhost:11434/v1"),
    ],
)
def test_opencode_model_selects_one_provider(
    home: Path, model: str, expected_model: str, endpoint: str
) -> None:
    recent = [{"providerID": name, "modelID": "recent"} for name in ("removed", "groq")]
    files = {
        CONFIG: LOCAL_MODEL,
        ACCOUNTS: {name: {"type": "api", "key": name} for name in ("listed", "groq")},
        ".local/state/opencode/model.json": {"recent": recent},
        ".cache/opencode/models.json": {"listed": {"api": "https://listed.example/v1"}},
    }
    write_files(home, files)
    login = load_opencode_login(model)
    assert (login.model, login.endpoints) == (expected_model, (endpoint,))
    assert login.account.get("key", "ollama") == login.provider


def test_opencode_settings_have_their_references_resolved(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GATEWAY", "https://gateway.example")
    options = {"baseURL": "{env:GATEWAY}", "apiKey": "{file:~/key}"}
    write_files(home, {CONFIG: {"provider": {"work": {"options": options}}}, "key": 'a"b\n'})
    login = load_opencode_login("")
    assert login.settings["options"]["apiKey"] == 'a"b'
    assert login.endpoints == ("https://gateway.example",)


def test_opencode_does_not_choose_a_provider_by_another_programs_token(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("GITHUB_TOKEN", "token")
    assert load_opencode_login("").variables == {}


@pytest.mark.parametrize(
    ("engine", "expected"), [("gemini", "GEMINI_API_KEY"), ("opencode", "GATEWAY_KEY")]
)
def test_profile_reports_only_the_variable_that_its_login_uses(
    home: Path, monkeypatch: pytest.MonkeyPatch, engine: str, expected: str
) -> None:
    for name in ("GEMINI_API_KEY", "GATEWAY_KEY", "OPENAI_API_KEY"):
        monkeypatch.setenv(name, name.lower())
    options = {"apiKey": "{env:GATEWAY_KEY}"}
    write_files(home, {CONFIG: {"provider": {"work": {"options": options}}}})
    assert list(load_engines()[engine].login_environment()) == [expected]


def test_damaged_opencode_settings_are_an_error(home: Path) -> None:
    write_files(home, {CONFIG: "{"})
    with pytest.raises(UsageError):
        load_opencode_login("")


@pytest.mark.parametrize(
    ("engine", "settings", "files", "is_refused"),
    [
        ("claude", {"work.secrets": "HOME"}, {}, False),
        ("gemini", {}, {}, True),
        ("gemini", {"work.expose_login": "opencode"}, {}, True),
        ("gemini", {"work.expose_login": "opencode gemini"}, {}, False),
        ("gemini", {"work.sandbox": "off"}, {}, False),
        ("opencode", {}, {CONFIG: LOCAL_MODEL}, False),
        ("opencode", {}, {CONFIG: LOCAL_MODEL, ACCOUNTS: {"ollama": {"key": "k"}}}, True),
        ("opencode", {}, {CONFIG: {"provider": {"a": {"options": {"headers": {"k": "v"}}}}}}, True),
        ("opencode", {}, {CONFIG: "{"}, True),
        ("x", {"engines.x": "x"}, {}, False),
        ("x", {"engines.x": "x", "work.secrets": "HOME"}, {}, True),
        ("x", {"engines.x": "x --key k", "work.hosts": "model.example"}, {}, True),
        ("x", {"acp.x": "x", "work.hosts": "127.0.0.1"}, {}, False),
        ("x", {"acp.x": "x", "work.secrets": "HOME"}, {}, True),
        ("x", {"acp.x": "x", "work.read": "/login"}, {}, True),
        ("x", {"acp.x": "x --key k", "work.hosts": "model.example"}, {}, True),
    ],
)
def test_engine_with_a_visible_login_is_refused_for_other_peers_only(
    peer: LocalPeer, home: Path, engine: str, settings: Json, files: Json, is_refused: bool
) -> None:
    """SANDBOX-8."""
    write_files(home, files)
    peer.settings = build_settings(settings)
    refusal = find_login_refusal(peer, engine, "", is_own_task=False)
    assert ("work.expose_login" in refusal) == is_refused
    assert not find_login_refusal(peer, engine, "", is_own_task=True)


@pytest.mark.parametrize(("submitter", "expected"), [("", True), ("scout@lab", False)])
@pytest.mark.parametrize("by_agent", [False, True])
def test_task_is_the_users_own_unless_another_peer_submitted_it(
    peer: LocalPeer, by_agent: bool, submitter: str, expected: bool
) -> None:
    """SANDBOX-8."""
    task = submit.add_task(peer, "Do it.", origin=TaskOrigin(by_agent=by_agent))
    assert is_own_task(peer, task._replace(submitter=submitter)) == expected


@pytest.mark.parametrize(
    ("error", "setting"),
    [
        ("Authentication required", "work.secrets"),
        ("Tunnel connection failed: 403 Forbidden", "work.hosts"),
        ("403 Connection blocked by network allowlist", "work.hosts"),
        ("getaddrinfo EAI_AGAIN model.example" + " and so on" * 99, "work.hosts"),
    ],
)
def test_error_of_a_configured_agent_names_the_setting_that_fixes_it(
    error: str, setting: str
) -> None:
    assert setting in CustomAcpEngine("agent").explain_error(error)[:300]


@pytest.mark.parametrize("name", ["gemini", "opencode"])
def test_command_with_a_built_in_name_does_not_expose_its_login_to_another_peer(
    peer: LocalPeer, name: str
) -> None:
    peer.settings = build_settings(
        {f"engines.{name}": quote_argument(sys.executable), "work.hosts": "example.com"}
    )
    task = submit.add_task(peer, "Do it.", options=TaskOptions(engine=name))
    outcome = name_engine(peer, task._replace(submitter="scout@lab"))
    assert outcome.error == find_login_refusal(peer, name, "", is_own_task=False)
