"""A standby names each thing that an agent would lack there, with the fix (STANDBY-2)."""

from __future__ import annotations

import os
import re
from unittest.mock import Mock

import pytest

from peer.agents.moving.plan import plan_move
from peer.agents.standby import readiness
from peer.engines.sandbox.policy import list_private_paths
from peer.home.secret_files import load_connection_secrets
from peer.platform.drives import is_inside
from tests.support.servers.oauth_provider import CLIENT_SECRET, OAuthProvider
from tests.support.standbys import change_definition, read_standby
from tests.support.terminal import open_terminal

pytestmark = pytest.mark.integration

TOKEN = "shop-token-0123456789abcdef"
HEADER = 'headers = { Authorization = "Bearer ${SHOP_TOKEN}" }\n'


def store_token(machine):
    (machine.base / "token").write_text(TOKEN)
    machine("agent", "secret", "books", "SHOP_TOKEN", "--file", str(machine.base / "token"))


def test_secret_is_stored_on_the_standby_and_serves_after_a_move(office, monkeypatch):
    laptop, mini = office.laptop, office.mini
    change_definition(office, lambda text: text + HEADER)
    result = office.prepare()
    assert (result["is_ready"], result["missing_secrets"]) == (False, ["SHOP_TOKEN"])
    [item] = [i for i in laptop("status", "attention", "--json").json if i["kind"] == "standby"]
    assert item["remedy"] == "on mini: store it with `peer agent secret books SHOP_TOKEN`"
    assert "mini is not ready: the secret SHOP_TOKEN" in mini.run(["doctor"]).stdout
    files = (path for path in laptop.share.rglob("*") if path.is_file())
    assert not [path for path in files if b"SHOP_TOKEN" in path.read_bytes()]

    store_token(mini)
    assert read_standby(mini)["is_ready"]
    mini("agent", "secret", "books", "SHOP_TOKEN", "--delete")
    assert not read_standby(mini)["is_ready"]
    store_token(mini)
    [folder] = mini.home.glob("peers/books.*")
    assert not (folder / "identity.json").exists()
    with mini.open("mini") as host:
        assert any(is_inside(str(folder.resolve()), path) for path in list_private_paths(host))

    plan = mini.run(["agent", "move", "books", str(mini.base / "books")]).stderr
    plan = " ".join(plan.split())
    assert "with its spare key" in plan
    assert "make server its standby" in plan
    assert "will be missing" not in plan
    warnings: list[str] = []
    monkeypatch.setattr("peer.interfaces.formatting.output.print_warning", warnings.append)
    moved = office.move(mini, living=office.server)
    assert (moved["missing_secrets"], moved["standby"]) == ([], "server")
    assert not [text for text in warnings if "SHOP_TOKEN" in text]


def test_command_asks_for_missing_secrets_at_a_terminal(office, monkeypatch):
    change_definition(office, lambda text: text + HEADER)
    monkeypatch.setattr("peer.interfaces.cli.logins.is_terminal", lambda _: True)
    monkeypatch.setattr("peer.interfaces.cli.logins.ask_secret", lambda *_, **__: TOKEN)
    monkeypatch.setattr("peer.interfaces.cli.standbys.confirm_changes", lambda *_, **__: None)
    laptop = office.laptop
    result = laptop("agent", "move", "books", str(laptop.base / "books"), "--standby")
    assert result.stdout == "kay is ready to take over books from server\n"
    [folder] = laptop.home.glob("peers/books.*")
    assert load_connection_secrets(str(folder)) == {"SHOP_TOKEN": TOKEN}


def test_installed_program_shows_at_once_and_idle_ticks_do_not_check(office, monkeypatch):
    mini = office.mini
    change_definition(office, lambda text: text.replace('"cat"', '"cd . && cat | tally"'))
    office.prepare()
    [problem] = read_standby(mini)["problems"]
    assert problem.startswith("the program tally is missing")

    with monkeypatch.context() as patch:
        plans = Mock(wraps=plan_move)
        patch.setattr(readiness, "plan_move", plans)
        office.pass_ticks(4, mini)
        assert plans.call_count <= 1  # A period of the check may have ended.

    monkeypatch.setattr(readiness, "find_program", lambda name: f"/bin/{name}")
    assert "mini is ready for books" in mini("status").stdout


def test_wider_grant_makes_a_standby_unready_until_it_is_confirmed(office):
    office.prepare()
    change_definition(office, lambda text: text.replace("Report the sales", "Report all"))
    assert read_standby(office.laptop)["is_ready"]
    change_definition(office, lambda text: text.replace('refunds"', 'refunds", "POST /pay"'))
    [problem] = read_standby(office.laptop)["problems"]
    assert "must be confirmed; run `peer agent move books" in problem
    office.prepare()
    assert read_standby(office.laptop)["is_ready"]


def test_directory_of_a_later_agent_is_an_obstacle(office):
    mini = office.mini
    office.prepare()
    mini("agent", "add", "other", str(mini.base / "books"), "--run", "cat", "--yes")
    office.pass_ticks(2)
    [problem] = read_standby(office.laptop)["problems"]
    assert "the directory of the agent other" in problem


def test_standby_without_a_job_or_the_shared_directory_is_not_ready(office, monkeypatch):
    office.prepare()
    monkeypatch.setattr(readiness, "is_scheduled", lambda _: False)
    office.pass_ticks(2)
    assert "peer config schedule" in read_standby(office.server)["problems"][0]

    peers, access = office.laptop.share / "peers", os.access
    denied = {str(peers), str(peers / "books")}
    monkeypatch.setattr(os, "access", lambda path, *a, **k: path not in denied and access(path, *a))
    assert "this account cannot write" in read_standby(office.mini)["problems"][0]


def test_engine_without_a_login_is_an_obstacle_until_its_variable_is_stored(office, monkeypatch):
    for module in ("definition.engine_options", "definition.engine_keys", "standby.readiness"):
        monkeypatch.setattr(f"peer.agents.{module}.find_engine_problem", lambda *_: "")
    monkeypatch.setattr("peer.agents.definition.engine_keys.find_sandbox_problem", lambda _: None)
    monkeypatch.setattr("peer.agents.definition.engine_options.lacks_login", lambda *_: False)
    variable = "CLAUDE_CODE_OAUTH_TOKEN"
    monkeypatch.setattr(readiness, "lacks_login", lambda *_: variable not in os.environ)
    change_definition(office, lambda text: text.replace('run = "cat"', 'engine = "claude"'))
    office.prepare()
    [problem] = read_standby(office.mini)["problems"]
    assert problem.startswith("claude is not logged in; run `claude")
    office.mini("agent", "secret", "books", variable, env={variable: TOKEN})
    office.pass_ticks(1, office.mini)
    assert read_standby(office.mini)["is_ready"]


@pytest.mark.posix
def test_login_is_made_and_deleted_on_the_standby(office):
    mini = office.mini
    with OAuthProvider().serve() as provider:
        client = (
            f'authorize = "{provider.url}/login?redirect_uri={provider.redirect_uri}", '
            f'token = "{provider.url}/token", client_id = "own-7", client_secret = "${{SECRET}}"'
        )
        change_definition(office, lambda text: f"{text}oauth = {{ {client} }}\n")
        assert office.prepare()["missing_logins"] == ["shop"]
        command = list(map(str, mini.build_argv("agent", "secret", "books", "shop")))
        with open_terminal(command, mini.base, mini.environment) as terminal:
            terminal.wait_for_text("Paste SECRET")
            terminal.paste(f"{CLIENT_SECRET}\n")
            terminal.wait_for_text("press Enter.")
            url = re.findall(r"http\S+state=\S+", terminal.read_screen())[-1]
            terminal.paste(provider.approve_login(url) + "\n")
            terminal.wait_for_exit()
    assert read_standby(mini)["problems"] == []
    mini("agent", "secret", "books", "shop", "--delete")
    assert read_standby(mini)["problems"][0].startswith("the login to shop is missing")


def test_new_mute_needs_no_confirmation(office):
    office.prepare()
    office.server("knowledge", "mute", "mini", "--as", "books")
    office.ask("One.")
    office.pass_ticks(3)
    plan = office.mini.run(["agent", "move", "books", str(office.mini.base / "books")])
    assert "muted for it" in " ".join(plan.stderr.split())
    assert read_standby(office.mini)["problems"] == []
