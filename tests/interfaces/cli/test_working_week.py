"""An owner with several machines or sites finds their mail, and recovers from a lost machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.home.storage.paths import list_identities
from peer.membership.stewards.steward_keys import restore_steward
from soma_protocol.errors import HomeError, UsageError
from tests.support.agent_machines import Machine, create_laptop

pytestmark = pytest.mark.costly


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


def test_removal_tells_a_person_whose_question_waits(laptop: Machine) -> None:
    """HOSTED-5."""
    laptop.add_agent("books")
    server = laptop.invite("server", "--mine")
    [question] = server("send", "books", "Sales?", "--kind", "question", "--json").json["ids"]
    assert "Sales?" in laptop("agent", "remove", "books").stdout
    server("tick")
    assert [(row["re"], row["auto"]) for row in server("inbox", "--json").json] == [
        (question, True)
    ]


def test_report_names_its_routine(laptop: Machine) -> None:
    """FORMAT-205."""
    (laptop.base / "books").mkdir()
    (laptop.base / "books/agent.toml").write_text('[routines.sales]\nevery = "1d"\ntext = "Go."')
    laptop.add_agent("books")
    laptop("agent", "run", "books", "sales")
    laptop.take_turn("books")
    [report] = laptop("inbox", "--json").json
    assert (report["routine"], report["text"]) == ("sales", "Done.")
    assert "sales" in laptop("inbox").stdout


def test_second_site_gets_no_job_and_its_mail_is_pointed_out(
    laptop: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.service.scheduling.install.select_scheduler", pytest.fail)
    site = Machine(tmp_path / "site")
    site.base.mkdir()
    site("init", str(site.share), "--cluster", "depot", "--no-passphrase", "--every", "never")
    code = site("member", "invite", "lab", "--link", "--json").json["code"]
    laptop("network", "link", "add", str(site.share), "--code", code)
    code = site("member", "invite", "desk", "--mine", "--json").json["code"]
    laptop("join", str(site.share), "--code", code, "--every", "never")
    site("tick")
    assert "desk@depot" not in laptop("inbox").stdout
    site("send", "desk", "Low on wax.")
    laptop("tick", "--as", "desk@depot")
    assert "peer inbox --as desk@depot" in laptop("inbox").stdout


@pytest.mark.integration
def test_move_off_the_first_machine_prints_a_revocation_that_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    monkeypatch.setattr("peer.agents.moving.handover._estimate_reply_ms", lambda *_: 0)
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    laptop.add_agent("books")
    laptop("tick")
    server("tick")
    laptop("steward", "backup", str(tmp_path / "usb"))
    server("steward", "restore", str(tmp_path / "usb"))
    directory = str(server.base / "books")
    moved = server("agent", "move", "books", directory, "--yes", "--json").json
    server(*moved["revoke_command"].split()[1:])


@pytest.mark.parametrize("is_restored_first", [True, False])
def test_restored_steward_uses_the_local_path_of_a_moved_folder(
    laptop: Machine, tmp_path: Path, is_restored_first: bool
) -> None:
    laptop("steward", "backup", str(tmp_path / "usb"))
    options = ("--mine", "--move-to", str(tmp_path / "drive"), "--json")
    code = laptop("member", "invite", "server", *options).json["code"]
    mount = (tmp_path / "drive").rename(tmp_path / "mount")
    server = Machine(tmp_path / "server")
    server.base.mkdir()
    steps = [
        ("join", str(mount), "--code", code, "--every", "never"),
        ("steward", "restore", str(tmp_path / "usb"), "--network", str(mount)),
    ]
    for step in reversed(steps) if is_restored_first else steps:
        server(*step)
    server("charter", "goal", "add", "sales", "Sell teapots.")
    mount.rename(tmp_path / "drive")
    laptop("tick")
    assert "Sell teapots." in laptop("charter", "show", "--json").stdout


def test_unreadable_backup_is_not_reported_as_missing(
    laptop: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [(folder, _)] = list_identities(str(laptop.home), "stewards")
    backup = Path(folder).name
    for name in (backup, "lost+found"):
        (tmp_path / "usb" / name).mkdir(parents=True)
    for name, error in {"usb": HomeError, backup: HomeError, "lost+found": UsageError}.items():
        monkeypatch.setattr("os.access", lambda path, _, name=name: Path(path).name != name)
        with pytest.raises(error):
            restore_steward(str(laptop.home), str(tmp_path / "usb"), None)


def test_join_into_the_directory_of_another_account_leaves_no_peer(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = laptop.invite("server", "--mine")
    monkeypatch.setattr("os.access", lambda path, *_, **__: Path(path).name != "kay")
    server("join", str(laptop.share), "--name", "kay", "--rekey", "--every", "never", code=5)
    assert [peer.name for _, peer in list_identities(str(server.home), "peers")] == ["server"]
