"""Secrets that are pasted or saved with quotes, a name or invisible characters."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.agents.connections.secrets import load_secret
from tests.support.agent_machines import Machine, create_laptop
from tests.support.agents.model_replies import build_reply, respond_in_order
from tests.support.peer_cli import make_network
from tests.support.polling import wait_until
from tests.support.servers.json_server import serve_json

TOKEN = "Zq7wLk29xTr4"
SECRET = ("agent", "secret", "clerk", "SHOP_TOKEN")
PASTED = {
    '"{}"': "quotes",
    "'{}',": "quotes",
    "\u201c{}\u201d": "quotes",
    "`{}`": "quotes",
    '{}"': "quotes",
    "SHOP_TOKEN={}": "NAME=",
    "export SHOP_TOKEN='{}'": "NAME=",
    '"SHOP_TOKEN={}"': "NAME=",
    '$env:Token = "{}"': "NAME=",
    '"token": "{}",': "NAME=",
    "# The shop.\r\nTOKEN={}": "NAME=",
    "\u200b{}": "invisible",
    "{}\u2060": "invisible",
    "{}\xa0": "no-break",
    "\x1b[200~{}\x1b[201~": "paste codes",
}


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop.add_agent("clerk")
    return laptop


def read_secret(laptop: Machine) -> str | None:
    with laptop.open("clerk") as agent:
        return load_secret(agent, "SHOP_TOKEN")


def answer_prompts(monkeypatch: pytest.MonkeyPatch, secret: str, answer: str) -> None:
    for module in ("prompts", "passphrases"):
        monkeypatch.setattr(f"peer.interfaces.cli.{module}.is_terminal", lambda _: True)
    monkeypatch.setattr("click.termui.hidden_prompt_func", lambda _: secret)
    monkeypatch.setattr("click.confirm", lambda *_, **__: answer == "yes")


@pytest.mark.costly
def test_script_gets_the_cause_and_can_insist(laptop: Machine) -> None:
    for form, cause in PASTED.items():
        error = laptop(*SECRET, "--file", "-", stdin=form.format(TOKEN) + "\n", code=2).stderr
        assert (cause in error, "--verbatim" in error, TOKEN in error) == (True, True, False), form
    assert read_secret(laptop) is None
    laptop(*SECRET, "--file", "-", "--verbatim", stdin=f' "{TOKEN}" \r\n')
    assert read_secret(laptop) == f' "{TOKEN}" '


@pytest.mark.costly
def test_terminal_asks_before_it_changes_a_secret(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    for pasted in (form.format(TOKEN) for form in PASTED):
        for answer, expected in (("yes", TOKEN), ("no", pasted)):
            answer_prompts(monkeypatch, pasted, answer)
            result = laptop(*SECRET)
            assert (read_secret(laptop), TOKEN in result.stdout + result.stderr) == (
                expected,
                False,
            )


@pytest.mark.costly
def test_ordinary_secrets_are_stored_in_any_encoding(laptop: Machine) -> None:
    file = laptop.base / "secret.txt"
    for secret in ("c2VjcmV0cw==", "c2VjcmV0czE=", 'it\'s a "pass" wörd', "1:a=b", "a\r\nb=\r\nc"):
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            file.write_bytes(f"{secret}\r\n".encode(encoding))
            laptop(*SECRET, "--file", str(file))
            assert read_secret(laptop) == secret
    file.write_bytes("pässword".encode("cp1252"))  # A guess at the encoding could alter it.
    laptop(*SECRET, "--file", str(file), code=2)


@pytest.mark.costly
def test_other_commands_name_the_cause(laptop: Machine) -> None:
    for command in (
        ("channel", "add", "telegram", "--file", "-"),
        ("config", "set", "notify.urls", f"\u201chttp://127.0.0.1:1/{TOKEN}\u201d"),
    ):
        error = laptop(*command, stdin=f'"1:{TOKEN}"', code=2).stderr
        assert ("quotes" in error, TOKEN in error) == (True, False), command


@pytest.mark.costly
def test_invitation_code_is_found_among_its_extras(laptop: Machine) -> None:
    code = laptop("member", "invite", "server", "--json").json["code"]
    server = Machine(laptop.base.parent / "server")
    server.base.mkdir()
    pasted = f"export CODE=\u201c{code[:30]}\u200b{code[30:]}\u201d\r\n"
    joined = server(
        "join", str(laptop.share), "--code", "-", "--every", "never", "--json", stdin=pasted
    )
    assert joined.json["name"] == "server"


@pytest.mark.costly
def test_passphrase_with_quotes_opens_its_backup(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, passphrase = str(laptop.base.parent / "backup"), f'"{TOKEN}"'
    assert "quotes" in laptop("backup", file, "--passphrase-file", "-", stdin=passphrase).stderr
    answer_prompts(monkeypatch, passphrase, "yes")  # An existing one gets no question.
    spare = Machine(laptop.base.parent / "spare")
    spare.base.mkdir()
    spare("restore", file, "--agents", str(spare.base), "--yes")
    assert (spare.base / "clerk/agent.toml").exists()


@pytest.mark.integration
def test_provider_key_with_extras_is_not_sent(tmp_path: Path) -> None:
    laptop = make_network(tmp_path)
    laptop.env["PEER_NAME"] = "core"
    key = laptop.base / "model.key"
    key.write_text(f"OPENAI_API_KEY={TOKEN}\n")
    with serve_json(respond_in_order(build_reply("hello"))) as (url, requests):
        for name, value in (("url", url), ("key", str(key)), ("price", "0/0")):
            laptop("config", "set", f"providers.local.{name}", value)
        directory = str(laptop.base / "writer")
        options = ("--engine", "local:small", "--no-sandbox", "--yes")
        laptop("agent", "add", "writer", directory, *options)
        laptop("send", "writer", "Hello?", "--kind", "question")
        laptop("tick")
        wait_until(lambda: "NAME=" in laptop("agent", "log", "writer").stdout)
    assert (TOKEN in laptop("agent", "log", "writer").stdout, requests) == (False, [])
