"""`peer config`, and commands that run with invalid settings."""

from __future__ import annotations

import re
import threading
from pathlib import Path

import pytest

from peer.kernel.base import lock
from peer.kernel.base.config import settings, settings_editor
from tests.support.logs import read_log
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_config_show_reports_source_of_each_value(peer: PeerCli) -> None:
    peer("config", "set", "run.poll_s", "9", "--as", "core")
    rows = peer(
        "config", "show", "--as", "core", "--json", env={"PEER_SCHEDULE_SPREAD_S": "3"}
    ).json
    assert [row["name"] for row in rows] == settings.list_setting_names()
    by_name = {row["name"]: row for row in rows}
    assert by_name["run.poll_s"] == {
        "name": "run.poll_s",
        "value": 9,
        "origin": "file",
        "default": 2,
        "description": "seconds between polls when polling",
        "environment": "PEER_RUN_POLL_S",
    }
    assert by_name["schedule.spread_s"]["origin"] == "environment"
    assert by_name["schedule.cron"]["origin"] == "default"
    stdout = peer("config", "show", "--as", "core").stdout
    assert by_name["run.poll_s"]["description"] in stdout
    assert str(peer.get_peer_dir("core") / "settings.toml") in stdout


@pytest.mark.integration
def test_config_set_and_reset_preserve_other_lines(peer: PeerCli) -> None:
    file = peer.get_peer_dir("core") / "settings.toml"
    assert peer("config", "path", "--as", "core").stdout == f"{file}\n"
    assert peer("config", "path", "--as", "core", "--json").json == {
        "path": str(file),
        "exists": False,
    }
    result = peer("config", "set", "schedule.cron", "0 */2 * * *", "--as", "core")
    (line,) = result.stdout.splitlines()
    assert all(part in line for part in ("schedule.cron", "0 */2 * * *", str(file)))
    assert result.stderr == "", "no scheduled job needs reinstalling"
    file.write_text(f"# mine\n{file.read_text()}")
    row = peer("config", "set", "schedule.cron", "--default", "--as", "core", "--json").json
    assert (row["value"], row["origin"]) == ("0 */6 * * *", "default")
    assert file.read_text() == "# mine\n"
    result = peer("config", "set", "run.poll_s", "4", "--as", "core", env={"PEER_RUN_POLL_S": "8"})
    assert "PEER_RUN_POLL_S" in result.stderr


def test_concurrent_setting_changes_are_both_saved(peer: PeerCli) -> None:
    """HOST-4."""
    folder = str(peer.get_peer_dir("core"))
    with lock.wait_for_lock(folder, settings.SETTINGS_LOCK, lambda: None):
        other = threading.Thread(
            target=settings_editor.save_setting, args=(folder, "schedule.spread_s", 7)
        )
        other.start()
        other.join(0.2)  # Long enough to finish if it ignored the lock.
        (peer.get_peer_dir("core") / "settings.toml").write_text("[run]\npoll_s = 9\n")
    other.join()
    loaded = settings.load_settings(folder, {})
    assert (loaded.run.poll_s, loaded.schedule.spread_s) == (9, 7)


def test_settings_file_with_bom_and_crlf_is_read_and_preserved(peer: PeerCli) -> None:

    file = peer.get_peer_dir("core") / "settings.toml"
    file.write_bytes(b'\xef\xbb\xbf[schedule]\r\nzone = "UTC"\r\nspread_s = 3\r\n')
    peer("tick", "--as", "core")
    peer("config", "set", "schedule.spread_s", "4", "--as", "core")
    assert b'zone = "UTC"\r\n' in file.read_bytes()
    loaded = settings.load_settings(str(peer.get_peer_dir("core")), {})
    assert (loaded.schedule.zone, loaded.schedule.spread_s) == ("UTC", 4)
    file.write_text('[schedule]\nzone = "UTC"\n', encoding="utf-16")
    assert settings.load_settings(str(peer.get_peer_dir("core")), {}).schedule.zone == "UTC"
    file.write_text("# café\n", encoding="cp1252")
    assert "UTF-8" in peer("tick", "--as", "core", code=2).stderr


@pytest.mark.integration
def test_config_set_rejects_invalid_name_or_value(peer: PeerCli) -> None:
    for args, expected in (
        (("shedule.cron", "x"), "schedule.cron?"),
        (("poll", "3"), "run.poll_s?"),
        (("run.poll_s", "often"), "'often'"),
        (("run.poll_s", "0"), "3600"),
        (("schedule.cron", "at noon"), "0 */6 * * *"),
        (("run.poll_s",), "--default"),
        (("run.poll_s", "3", "--default"), "--default"),
        (("schedule.cron", "0 9 30 2 *"), 'schedule.cron "0 6 * * *"'),
    ):
        assert expected in peer("config", "set", *args, "--as", "core", code=2).stderr
    assert not (peer.get_peer_dir("core") / "settings.toml").exists()


def test_invalid_settings_file_stops_tick_with_explanation(peer: PeerCli) -> None:
    """A typo in the schedule must not make the peer fall back to the defaults."""
    file = peer.get_peer_dir("core") / "settings.toml"
    heartbeat = peer.share / "peers" / "core" / "heartbeat.json"
    before = heartbeat.read_bytes()
    for text, expected in (
        ("[schedule\n", "TOML"),
        ('[schedule]\ncorn = "x"\n', r"line 2: .*schedule\.corn.*schedule\.cron"),
    ):
        file.write_text(text)
        for args in (
            ("tick",),
            ("tick", "--spread"),
            ("config", "show"),
            ("config", "schedule", "install"),
        ):
            result = peer(*args, "--as", "core", code=2)
            assert f"{file}" in result.stderr
            assert re.search(expected, result.stderr)
    result = peer("tick", "--all", "--json", code=2)
    by_name = {row["peer"]: row for row in result.json}
    assert "schedule.corn" in by_name["core"]["error"]
    assert by_name["scout"]["state"] == "idle"
    file.unlink()
    assert heartbeat.read_bytes() == before
    peer("tick", "--as", "core")
    assert heartbeat.read_bytes() != before


def test_tick_with_spread_option_succeeds_when_the_start_delay_is_set_to_zero(
    peer: PeerCli,
) -> None:

    peer("config", "set", "schedule.spread_s", "0", "--as", "core")
    assert peer("tick", "--spread", "--as", "core", "--json").json["state"] == "idle"


@pytest.mark.integration
def test_schedule_that_never_fires_fails_tick_run_and_doctor_but_not_other_commands(
    peer: PeerCli,
) -> None:
    """The log and the doctor both report it."""
    file = peer.get_peer_dir("core") / "settings.toml"
    file.write_text('[schedule]\ncron = "0 9 30 2 *"\nspread_s = 0\n')
    for tick_command in ("tick", "tick --spread", "run"):
        result = peer(*tick_command.split(), "--as", "core", code=2)
        assert "0 9 30 2 *" in result.stderr
        assert 'schedule.cron "0 6 * * *"' in result.stderr
    for command in (
        "send librarian hello",
        "member list",
        "status",
        "inbox",
        "message trace",
        "status attention",
        "config schedule remove",
        "config show",
    ):
        peer(*command.split(), "--as", "core")
    entries = read_log(peer.get_peer_dir("core"), "error")
    assert [(row["event"], row["exit"]) for row in entries] == [("failure", 2)] * 3
    assert "0 9 30 2 *" in entries[0]["text"]
    result = peer("doctor", "--as", "core", "--json", code=1)
    (check,) = [row for row in result.json["checks"] if row["severity"] == "critical"]
    assert "0 9 30 2 *" in check["text"]
    assert "`peer config set schedule.cron" in check["remedy"]


@pytest.mark.integration
def test_invalid_settings_are_reported_by_log_and_doctor(peer: PeerCli) -> None:
    file = peer.get_peer_dir("core") / "settings.toml"
    for damaged, expected in (
        ("[schedule]\ncron = \n", "TOML"),
        ('[schedule]\ncorn = "x"\n', "schedule.corn"),
        ("[run]\npoll_s = 0\n", "run.poll_s"),
    ):
        file.write_text(damaged)
        peer("tick", "--spread", "--as", "core", code=2)
        *_, entry = read_log(peer.get_peer_dir("core"))
        assert (entry["event"], entry["exit"]) == ("failure", 2)
        assert expected in entry["text"]
        result = peer("doctor", "--as", "core", "--json", code=1)
        (check,) = [row for row in result.json["checks"] if row["severity"] == "critical"]
        assert check["check"] == "core: settings"
        assert expected in check["text"]
        assert check["remedy"]


def test_mistyped_environment_variable_warns_without_failing(peer: PeerCli) -> None:

    result = peer(
        "member",
        "list",
        "--as",
        "core",
        "--json",
        env={"PEER_RUN_PLOL_S": "3", "PEER_NAME": "core"},
    )
    (warning,) = result.stderr.splitlines()
    assert warning.startswith("peer: ")
    assert re.findall(r"PEER_\w+", warning) == ["PEER_RUN_PLOL_S", "PEER_RUN_POLL_S"]
    assert result.json
