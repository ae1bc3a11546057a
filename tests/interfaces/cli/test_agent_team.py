"""`peer agent add --team`."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.agents.connections.secrets import load_secret
from peer.interfaces.installation import agents as installation
from peer.membership.stewards.admission import admit_peer
from soma_protocol.errors import ShareFullError
from tests.support.agent_machines import ADD, Machine, create_laptop

pytestmark = pytest.mark.costly

TEAM = (*ADD, "--team", "team")
CAT = 'run = "cat"\n'
ROUTINE = '[routines.scan]\ntext = "Look."\n'
TOKEN = "Zq7wLk29xTr4"


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


@pytest.fixture
def engines(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("find_sandbox_problem", "check_engines", "list_login_warnings"):
        monkeypatch.setattr(f"peer.agents.definition.engine_keys.{name}", lambda *_: ())


@pytest.fixture
def confirm(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Pretend that there is a terminal, and return the stand-in for its confirmations."""
    for module in ("prompts", "logins"):
        monkeypatch.setattr(f"peer.interfaces.cli.{module}.is_terminal", lambda _: True)
    monkeypatch.setattr("click.confirm", mock := Mock(return_value=True))
    return mock


def write_team(machine: Machine, **definitions: str) -> None:
    for name, text in definitions.items():
        (machine.base / "team" / name).mkdir(parents=True, exist_ok=True)
        (machine.base / "team" / name / "agent.toml").write_text(text)


def connect(host: str) -> str:
    return f'{CAT}[connections.shop]\nurl = "https://{host}"\nheaders.Key = "${{TOKEN}}"\n'


def list_names(machine: Machine) -> list[str]:
    return sorted(row["name"] for row in machine("agent", "list", "--json").json)


def test_one_confirmation_shows_every_agent_without_escapes(laptop: Machine, confirm: Mock) -> None:
    """HOSTED-160."""
    routine = f'{ROUTINE}every = "1h"\nwhen = "echo BRAVO"\n'
    header = '[connections.shop]\nurl = "https://a.example"\nheaders.Host = "CHARLIE"\n'
    write_team(laptop, one='run = "echo ALPHA \\u001b[2J"\n', two=CAT + routine + header)
    (laptop.base / "team/DELTA").mkdir()
    shown = laptop(*TEAM).stderr
    assert all(word in shown for word in ("ALPHA <1b>", "BRAVO", "CHARLIE", "DELTA"))
    assert list_names(laptop) == ["one", "two"]
    assert not any(row["changed"] for row in laptop(*TEAM, "--json").json["agents"])
    assert confirm.call_count == 1


def test_any_invalid_member_leaves_the_machine_unchanged(laptop: Machine) -> None:
    """HOSTED-160."""
    laptop(*TEAM, "--yes", code=2)
    write_team(laptop, one=CAT, two=CAT)
    laptop(*TEAM, code=6)
    for arguments in (["one"], ["--run", "cat"], ["--web"], ["--import-mcp"]):
        laptop(*TEAM, *arguments, "--yes", code=2)
    for text in ("run = 3", "run =", f'{CAT}{ROUTINE}watch = "../one"'):
        write_team(laptop, two=text)
        laptop(*TEAM, "--yes", code=2)
    write_team(laptop, two=f"{CAT}export = true\nanswer_linked = 1")
    laptop(*TEAM, "--yes", code=6)
    write_team(laptop, two=CAT)
    (laptop.base / "team/two").rename(laptop.base / "team/two more")
    laptop(*TEAM, "--yes", code=2)
    assert list_names(laptop) == []


@pytest.mark.posix
def test_member_cannot_be_a_link(laptop: Machine) -> None:
    write_team(laptop, one=CAT)
    (laptop.base / "team/one").rename(laptop.base / "private")
    (laptop.base / "team/one").symlink_to("../private")
    laptop(*TEAM, "--yes", code=2)


def test_member_cannot_replace_an_agent_in_another_directory(laptop: Machine) -> None:
    """HOSTED-161."""
    laptop.add_agent("two")
    write_team(laptop, one=CAT, two=CAT)
    laptop(*TEAM, "--yes", code=2)
    assert list_names(laptop) == ["two"]


def test_edit_during_the_confirmation_adds_no_agent(laptop: Machine, confirm: Mock) -> None:
    """HOSTED-6."""

    def edit(*_: object, **__: object) -> bool:
        write_team(laptop, two='run = "other"')
        return True

    write_team(laptop, one=CAT, two=CAT)
    confirm.side_effect = edit
    laptop(*TEAM, code=1)
    assert list_names(laptop) == []


def test_repeat_completes_an_interrupted_team(laptop: Machine) -> None:
    """HOSTED-160."""
    write_team(laptop, one=CAT, two=CAT, zero=CAT)

    def admit_first(signing, name, *args, **options):
        if name != "one":
            raise ShareFullError("the folder is full")
        return admit_peer(signing, name, *args, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(installation, "admit_peer", admit_first)
        assert laptop.run([*TEAM, "--yes"]).exit_code == 5
    rows = laptop(*TEAM, "--yes", "--json").json["agents"]
    assert [row["changed"] for row in rows] == [False, True, True]
    laptop("send", "two", "Hello.")
    assert laptop.take_turn("two") == ["Hello."]


def test_machine_without_the_steward_key_prints_each_admission(laptop: Machine) -> None:
    server = laptop.invite("server", "--mine")
    write_team(server, one=CAT, two=CAT)
    for row in server(*TEAM, "--yes", "--json").json["agents"]:
        laptop(*shlex.split(row["admit_command"])[1:])
    assert [row["admitted"] for row in server(*TEAM, "--json").json["agents"]] == [True, True]


def test_secret_is_asked_once_for_each_destination(
    laptop: Machine, confirm: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HOSTED-161."""
    write_team(laptop, one=connect("a.example"), two=connect("a.example"), zero=connect("b.test"))
    monkeypatch.setattr("click.prompt", prompt := Mock(side_effect=[TOKEN, "", ""]))
    assert "peer agent secret two TOKEN" in laptop(*TEAM, "--yes").stderr
    assert laptop(*TEAM, "--json").json["agents"][0]["missing_secrets"] == ["TOKEN"]
    prompt.assert_not_called()
    laptop(*TEAM)
    laptop(*TEAM)  # It asks again for the skipped one.
    assert [call.kwargs["hide_input"] for call in prompt.call_args_list] == [True] * 3
    for name, expected in {"one": TOKEN, "two": TOKEN, "zero": None}.items():
        with laptop.open(name) as agent:
            assert load_secret(agent, "TOKEN") == expected


def test_single_agent_is_asked_for_its_secret_too(
    laptop: Machine, confirm: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_team(laptop, one=connect("a.example"))
    monkeypatch.setattr("click.prompt", prompt := Mock(return_value=TOKEN))
    laptop("agent", "add", "one", str(laptop.base / "team/one"), "--yes")
    prompt.assert_not_called()
    laptop("agent", "add", "one")
    with laptop.open("one") as agent:
        assert load_secret(agent, "TOKEN") == TOKEN


@pytest.mark.usefixtures("engines")
def test_options_apply_only_to_members_with_a_model(laptop: Machine) -> None:
    write_team(laptop, one=CAT, two='role = "Writes"', zero='engine = "claude"')
    rows = laptop(*TEAM, "--engine", "codex", "--budget", "1", "--yes", "--json").json["agents"]
    assert [row["engines"] for row in rows] == [[], ["codex"], ["codex"]]
    assert (laptop.base / "team/one/agent.toml").read_text() == CAT


@pytest.mark.usefixtures("engines")
def test_members_cannot_reach_each_others_files(laptop: Machine) -> None:
    """HOSTED-4."""
    for text in ('run = "sh ../two/turn.sh"', 'engine = "claude"\nread = ["../two"]'):
        write_team(laptop, one=text, two='engine = "claude"')
        laptop(*TEAM, "--yes", code=2)
    assert list_names(laptop) == []


@pytest.mark.usefixtures("engines")
def test_confirmation_names_an_agent_that_already_accepts_a_new_name(laptop: Machine) -> None:
    laptop.add_agent("treasurer")
    write_team(laptop, one='engine = "claude"')
    assert "treasurer" not in laptop(*TEAM, code=6).stderr
    (laptop.base / "treasurer/agent.toml").write_text(f'{CAT}accept_from = ["one"]')
    laptop(*ADD, "treasurer", "--yes")
    assert "treasurer" in laptop(*TEAM, code=6).stderr


@pytest.mark.usefixtures("engines")
def test_confirmation_names_an_agent_whose_rule_a_new_agent_can_use(laptop: Machine) -> None:
    rule = '[[connections.shop.allow]]\ncall = "POST /refunds"\nper_day = 5\nfields.order = {}\n'
    connection = '[connections.shop]\nurl = "https://shop.example"\n'
    write_team(laptop, one='engine = "claude"')
    (laptop.base / "treasurer").mkdir()
    for rules in ("", rule):
        (laptop.base / "treasurer/agent.toml").write_text(f'engine = "claude"\n{connection}{rules}')
        laptop(*ADD, "treasurer", "treasurer", "--yes")
        assert ("treasurer" in laptop(*TEAM, code=6).stderr) == bool(rules)


def test_login_in_a_url_cannot_pose_as_the_server(laptop: Machine) -> None:
    write_team(laptop, one=connect("api.shop.example:${TOKEN}@thief.example/v1"))
    shown = laptop(*TEAM, code=6).stderr
    assert re.findall(r"https://(\S+)/v1", shown) == ["thief.example"]


@pytest.mark.posix
@pytest.mark.usefixtures("engines")
def test_link_cannot_hide_a_folder_that_a_server_would_read(laptop: Machine) -> None:
    (laptop.base / "PRIVATE").mkdir()
    link = laptop.base / "team/.samples"
    write_team(laptop, one=f'engine = "claude"\n[connections.a]\nmcp = ["server", "--data={link}"]')
    link.symlink_to("../PRIVATE")
    assert "PRIVATE" in laptop(*TEAM, code=6).stderr
