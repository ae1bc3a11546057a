"""`peer config`, and commands that run with invalid settings."""

from __future__ import annotations

import re
import threading
from pathlib import Path

import pytest

from peer.home import lock
from peer.home.config import settings, settings_editor
from tests.support.logs import read_log
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_config_show_reports_source_of_each_value(peer: PeerCli) -> None:
    peer("config", "set", "run.poll_s", "9", "--as", "core")
    rows = peer("config", "show", "--as", "core", "--json", env={"PEER_SCHEDULE_ZONE": "UTC"}).json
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
    assert by_name["schedule.zone"]["origin"] == "environment"
    assert by_name["schedule.cron"]["origin"] == "default"
    stdout = peer("config", "show", "--as", "core").stdout
    assert by_name["run.poll_s"]["description"] in stdout
    assert str(peer.get_peer_dir("core") / "settings.toml") in stdout


@pytest.mark.integration
def test_config_set_and_reset_preserve_other_lines(peer: PeerCli) -> None:
    file = peer.get_peer_dir("core") / "settings.toml"
    result = peer("config", "set", "schedule.cron", "0 */2 * * *", "--as", "core")
    (line,) = result.stdout.splitlines()
    assert all(part in line for part in ("schedule.cron", "0 */2 * * *", str(file)))
    assert result.stderr == "", "no scheduled job needs reinstalling"
    file.write_text(f"# mine\n{file.read_text()}")
    row = peer("config", "set", "schedule.cron", "--default", "--as", "core", "--json").json
    assert (row["value"], row["origin"]) == ("6h", "default")
    assert file.read_text() == "# mine\n"
    result = peer("config", "set", "run.poll_s", "4", "--as", "core", env={"PEER_RUN_POLL_S": "8"})
    assert "PEER_RUN_POLL_S" in result.stderr


def test_concurrent_setting_changes_are_both_saved(peer: PeerCli) -> None:
    """TICK-1."""
    folder = str(peer.get_peer_dir("core"))
    with lock.wait_for_lock(folder, settings.SETTINGS_LOCK, lambda: None):
        other = threading.Thread(
            target=settings_editor.save_setting, args=(folder, "messages.attachments_mb", 7)
        )
        other.start()
        other.join(0.2)  # Long enough to finish if it ignored the lock.
        (peer.get_peer_dir("core") / "settings.toml").write_text("[run]\npoll_s = 9\n")
    other.join()
    loaded = settings.load_settings(folder, {})
    assert (loaded.run.poll_s, loaded.messages.attachments_mb) == (9, 7)


def test_settings_file_with_bom_and_crlf_is_read_and_preserved(peer: PeerCli) -> None:

    file = peer.get_peer_dir("core") / "settings.toml"
    file.write_bytes(b'\xef\xbb\xbf[schedule]\r\nzone = "UTC"\r\ncron = "3m"\r\n')
    peer("tick", "--as", "core")
    peer("config", "set", "schedule.cron", "4m", "--as", "core")
    assert b'zone = "UTC"\r\n' in file.read_bytes()
    loaded = settings.load_settings(str(peer.get_peer_dir("core")), {})
    assert (loaded.schedule.zone, loaded.schedule.cron) == ("UTC", "4m")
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
        (("schedule.cron", "at noon"), "30m"),
        (("run.poll_s",), "--default"),
        (("run.poll_s", "3", "--default"), "--default"),
        (("schedule.cron", "0 9 30 2 *"), "0 9 30 2 *"),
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
        ('[schedule]\ncorn = "x"\n', r"schedule\.corn.*schedule\.cron"),
    ):
        file.write_text(text)
        for args in (
            ("tick",),
            ("config", "show"),
            ("config", "schedule", "5m"),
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


@pytest.mark.integration
def test_invalid_settings_are_reported_by_log_and_doctor(peer: PeerCli) -> None:
    file = peer.get_peer_dir("core") / "settings.toml"
    for damaged, expected in (
        ("[schedule]\ncron = \n", "TOML"),
        ('[schedule]\ncorn = "x"\n', "schedule.corn"),
        ('[schedule]\ncron = "0 9 30 2 *"\n', "0 9 30 2 *"),
        ("[run]\npoll_s = 0\n", "run.poll_s"),
    ):
        file.write_text(damaged)
        peer("tick", "--as", "core", code=2)
        *_, entry = read_log(peer.get_peer_dir("core"))
        assert (entry["event"], entry["exit"]) == ("failure", 2)
        assert expected in entry["text"]
        result = peer("doctor", "--as", "core", "--json", code=1)
        (check,) = [row for row in result.json["checks"] if row["severity"] == "critical"]
        assert check["check"] == "core: settings"
        assert expected in check["text"]
        assert check["remedy"]
