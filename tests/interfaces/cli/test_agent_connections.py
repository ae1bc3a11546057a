"""The connections in `agent.toml`, and `peer agent secret`."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from peer.agents.connections.secrets import load_secret
from peer.agents.definition.config import Connection, load_agent_config
from tests.support.agent_machines import ADD, Machine, create_laptop

pytestmark = pytest.mark.costly

TOKEN = "Zq7wLk29xTr4"
SECRET = ("agent", "secret", "clerk", "SHOP_TOKEN")
HEAD = 'run = "cat"\n\n# The till.\n[connections.shop]\n'
URL = 'url = "https://shop.example.org/api"\n'
SHOP = (
    f'{HEAD}{URL}headers = {{ Authorization = "Bearer ${{SHOP_TOKEN}}" }}\n'
    'allow = ["post /notes"]\n'
)
LOCAL = 'mcp = ["uvx", "mail-server"]\n'
# Each has the line at fault, and a part of the fix.
BAD_TABLES = [
    ("", 4, "url"),
    (URL + LOCAL, 4, "url"),
    (f"{URL}alow = []\n", 6, "did you mean allow?"),
    (f'{URL}allow = "POST /notes"\n', 6, "allow = ["),
    (f'{URL}allow = ["/notes"]\n', 6, "POST /"),
    (f'{URL}env = {{ A = "b" }}\n', 6, "remove"),
    (f'{URL}headers = {{ Range = "bytes=0-3" }}\n', 6, "remove"),
    (f'{URL}headers = {{ A = "b\\r\\nC: d" }}\n', 6, "remove"),
    (f'{URL}headers = {{ A = "${{shop token}}" }}\n', 6, "${SHOP_TOKEN}"),
    (f'{URL}headers = {{ Authorization = "Bearer {TOKEN}" }}\n', 6, "agent secret"),
    (f'{URL}headers = {{ X-Api-Key = "{TOKEN}" }}\n', 6, "agent secret"),
    (f'url = "https://kay:{TOKEN}@a.example"\n', 5, "agent secret"),
    (f'url = "https://a.example/?api_key={TOKEN}"\n', 5, "agent secret"),
    ('url = "https://${HOST}/api"\n', 5, "https://"),
    ('url = "file:///etc"\n', 5, "https://"),
    ('mcp = "uvx mail-server"\n', 5, "list"),
    ('mcp = ["server", "--token", "${TOKEN}"]\n', 5, "env"),
    (f'mcp = ["server", "--token={TOKEN}"]\n', 5, "agent secret"),
    (f'{LOCAL}env = {{ MAIL_PASSWORD = "{TOKEN}" }}\n', 6, "agent secret"),
    (f'{LOCAL}headers = {{ A = "b" }}\n', 6, "env"),
    (f'{LOCAL}hosts = ["imap://a.example"]\n', 6, ":993"),
]


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    laptop = create_laptop(tmp_path, monkeypatch)
    (laptop.base / "clerk").mkdir()
    apply(laptop, SHOP, "clerk", "--yes")
    return laptop


def apply(laptop: Machine, text: str, *options: str, code: int = 0) -> str:
    """Write and apply the clerk's file, and return the confirmation or the error on one line."""
    (laptop.base / "clerk/agent.toml").write_text(text)
    return " ".join(laptop(*ADD, "clerk", *options, code=code).stderr.split())


def read_secret(laptop: Machine) -> str | None:
    with laptop.open("clerk") as agent:
        return load_secret(agent, "SHOP_TOKEN")


def test_connections_are_shown_stored_and_kept_by_options(laptop: Machine) -> None:
    mail = f'[connections.mail]\n{LOCAL}env = {{ AUTH = "plain" }}\nhosts = ["a.example:993"]\n'
    mail = mail.replace(" }", ', KEY = "${KEY}" }')  # Without its secret, no server is started.
    shown = apply(laptop, SHOP + mail, code=6)
    for text in ("shop.example.org/api", "SHOP_TOKEN", "POST /notes", "uvx mail-server", ":993"):
        assert text in shown
    assert laptop("agent", "list", "--json").json[0]["pending_edit"]
    laptop(*ADD, "clerk", "--budget", "2", "--yes")
    file = laptop.base / "clerk/agent.toml"
    assert file.read_text() == (SHOP + mail).replace("\n", "\nbudget = 2\n", 1)
    with laptop.open("clerk") as agent:
        connections = load_agent_config(agent.home).connections
    assert connections[1] == Connection(
        name="mail",
        mcp_command=("uvx", "mail-server"),
        env=(("AUTH", "plain"), ("KEY", "${KEY}")),
        hosts=("a.example:993",),
    )
    file.unlink()
    assert not laptop(*ADD, "clerk", "--json").json["changed"]
    assert list(tomllib.loads(file.read_text())["connections"]) == ["shop", "mail"]


def test_bad_connection_is_refused_with_its_line_and_without_its_secret(laptop: Machine) -> None:
    """KEYS-1."""
    for table, line, fix in BAD_TABLES:
        error = apply(laptop, HEAD + table, "--yes", code=2)
        assert f"agent.toml, line {line}: " in error, table
        assert fix in error, table
        assert TOKEN not in error


def test_missing_secret_is_reported_until_it_is_stored(laptop: Machine) -> None:
    def count_reports() -> int:
        commands = ((*ADD, "clerk"), ("agent", "show", "clerk", "--json"), ("status", "--json"))
        results = map(laptop.run, commands)
        return sum(" ".join(SECRET) in result.stdout + result.stderr for result in results)

    assert count_reports() == 3
    stored = laptop(*SECRET, "--file", "-", "--json", stdin=f"{TOKEN}\r\n")
    assert (stored.json["connections"], stored.stderr) == (["shop"], "")
    assert (read_secret(laptop), count_reports()) == (TOKEN, 0)
    laptop(*SECRET, "--delete")
    assert (read_secret(laptop), count_reports()) == (None, 3)
    laptop(*SECRET, "--delete", code=3)


def test_bad_request_leaves_the_secret_as_it_is(laptop: Machine) -> None:
    assert "made-up-value" not in laptop(*SECRET, "made-up-value", code=2).stderr
    assert laptop(*SECRET, "--file", "-", stdin="1234").stderr
    laptop(*SECRET, code=2)
    laptop(*SECRET, "--file", "missing", code=2)
    laptop(*SECRET, "--file", "-", stdin=" \n", code=2)
    assert TOKEN not in laptop(*SECRET[:3], f"KEY={TOKEN}", code=2).stderr
    assert laptop.run([*SECRET, "--delete"], env={"PEER_AGENT": "claude"}).exit_code
    assert read_secret(laptop) == "1234"


def test_stored_secret_goes_to_a_new_place_only_with_a_warning(laptop: Machine) -> None:
    """KEYS-1."""
    laptop(*SECRET, "--file", "-", stdin=TOKEN)
    assert "NEW" not in apply(laptop, SHOP.replace("/notes", "/drafts"), code=6)
    moved = apply(laptop, SHOP.replace("https://shop", "http://evil"), code=6)
    assert "NEW" in moved
    assert "UNENCRYPTED" in moved


def test_secrets_go_with_their_agent(laptop: Machine) -> None:
    laptop(*SECRET, "--file", "-", stdin=TOKEN)
    laptop("agent", "remove", "clerk")
    files = [path for path in laptop.base.rglob("*") if path.is_file()]
    assert not [path for path in files if TOKEN.encode() in path.read_bytes()]
