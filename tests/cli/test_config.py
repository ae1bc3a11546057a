"""`peer config` and damaged settings, as a user types it."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from peer.core import lock, settings, settings_editor
from tests.health.test_dead_mans_switch import Server, serving, unproxied
from tests.support.peer_cli import PeerCli, make_network

__all__ = ["serving", "unproxied"]  # fixtures


@pytest.fixture
def typed(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_show_says_where_each_value_comes_from(typed: PeerCli) -> None:
    typed("config", "set", "run.poll_s", "9", "--as", "core")
    rows = typed("config", "show", "--as", "core", "--json", env={"PEER_LOG_LEVEL": "debug"}).json
    assert [row["name"] for row in rows] == settings.list_setting_names()
    by_name = {row["name"]: row for row in rows}
    assert by_name["run.poll_s"] == {
        "name": "run.poll_s",
        "value": 9,
        "origin": "file",
        "default": 2,
        "means": "seconds between two looks where it polls",
        "environment": "PEER_RUN_POLL_S",
    }
    assert by_name["log.level"]["origin"] == "environment"
    assert by_name["schedule.cron"]["origin"] == "default"
    said = typed("config", "show", "--as", "core").stdout
    assert "seconds between two looks" in said
    assert str(typed.get_peer_dir("core") / "settings.toml") in said


def test_set_and_default_change_one_line(typed: PeerCli) -> None:
    file = typed.get_peer_dir("core") / "settings.toml"
    assert typed("config", "path", "--as", "core").stdout == f"{file}\n"
    assert typed("config", "path", "--as", "core", "--json").json == {
        "path": str(file),
        "exists": False,
    }
    said = typed("config", "set", "schedule.cron", "0 */2 * * *", "--as", "core")
    assert said.stdout == f"schedule.cron is now 0 */2 * * *, in {file}\n"
    assert said.stderr == "", "nothing is installed that it would leave as it is"
    file.write_text(f"# mine\n{file.read_text()}")
    row = typed("config", "set", "schedule.cron", "--default", "--as", "core", "--json").json
    assert (row["value"], row["origin"]) == ("0 */6 * * *", "default")
    assert file.read_text() == "# mine\n"
    said = typed("config", "set", "run.poll_s", "4", "--as", "core", env={"PEER_RUN_POLL_S": "8"})
    assert "PEER_RUN_POLL_S is set, and wins" in said.stderr


def test_settings_that_are_set_at_once_all_stay(typed: PeerCli) -> None:
    """HOST-4: here by somebody who has read the file, and writes while another command begins."""
    folder = str(typed.get_peer_dir("core"))
    with lock.wait_for_lock(folder, settings.SETTINGS_LOCK, lambda: None):
        other = threading.Thread(target=settings_editor.save_setting, args=(folder, "log.files", 7))
        other.start()
        other.join(0.2)  # it would be done by then, if it did not wait
        (typed.get_peer_dir("core") / "settings.toml").write_text("[run]\npoll_s = 9\n")
    other.join()
    found = settings.load_settings(folder, {})
    assert (found.run.poll_s, found.log.files) == (9, 7)


def test_a_file_of_another_editor_is_read_and_kept(typed: PeerCli) -> None:
    """A byte order mark, and lines that end as on Windows."""
    file = typed.get_peer_dir("core") / "settings.toml"
    file.write_bytes(b'\xef\xbb\xbf[log]\r\nlevel = "warning"\r\nfiles = 3\r\n')
    typed("tick", "--as", "core")
    typed("config", "set", "log.files", "4", "--as", "core")
    assert b'level = "warning"\r\n' in file.read_bytes()
    found = settings.load_settings(str(typed.get_peer_dir("core")), {})
    assert (found.log.level, found.log.files) == ("warning", 4)
    file.write_text('[log]\nlevel = "warning"\n', encoding="utf-16")
    assert "is not UTF-8; save it as that" in typed("tick", "--as", "core", code=2).stderr


def test_what_cannot_be_meant_is_refused(typed: PeerCli) -> None:
    for words, why in (
        (("shedule.cron", "x"), "did you mean schedule.cron?"),
        (("poll", "3"), "did you mean run.poll_s?"),
        (("run.poll_s", "often"), "no whole number"),
        (("run.poll_s", "0"), "from 1 to 3600"),
        (("schedule.cron", "at noon"), "five fields"),
        (("run.poll_s",), "--default"),
        (("run.poll_s", "3", "--default"), "--default"),
        (("schedule.active_hours", "08:00-12:00"), "never comes due within 08:00-12:00"),
        (("schedule.cron", "0 9 30 2 *"), "never comes due"),
    ):
        assert why in typed("config", "set", *words, "--as", "core", code=2).stderr
    assert not (typed.get_peer_dir("core") / "settings.toml").exists()


def test_a_damaged_file_stops_a_tick_and_says_what_to_do(typed: PeerCli) -> None:
    """A peer must not beat by defaults because of a typing mistake in its schedule."""
    file = typed.get_peer_dir("core") / "settings.toml"
    beat = typed.share / "peers" / "core" / "heartbeat.json"
    before = beat.read_bytes()
    for text, why in (
        ("[schedule\n", "is no TOML"),
        ('[schedule]\ncorn = "x"\n', "line 2: no setting is called schedule.corn; did you mean"),
    ):
        file.write_text(text)
        for words in (("tick",), ("tick", "--spread"), ("config", "show"), ("schedule", "print")):
            said = typed(*words, "--as", "core", code=2)
            assert f"{file}" in said.stderr
            assert why in said.stderr
    said = typed("tick", "--all", "--json", code=2)
    by_name = {row["peer"]: row for row in said.json}
    assert "no setting is called" in by_name["core"]["error"]
    assert by_name["scout"]["state"] == "idle"
    file.unlink()
    assert beat.read_bytes() == before
    typed("tick", "--as", "core")
    assert beat.read_bytes() != before


def test_spread_waits_the_peers_own_part(typed: PeerCli) -> None:
    """The seconds of a wait cannot be told from outside; that there is none with 0 s can."""
    typed("config", "set", "schedule.spread_s", "0", "--as", "core")
    assert typed("tick", "--spread", "--as", "core", "--json").json["state"] == "idle"


def test_a_schedule_that_never_beats_stops_ticks_alone(typed: PeerCli, serving: Server) -> None:
    """And the log, the address that watches and the doctor say so."""
    file = typed.get_peer_dir("core") / "settings.toml"
    file.write_text(
        '[schedule]\nactive_hours = "08:00-12:00"\nspread_s = 0\n'
        f'[ping]\nfailure = "{serving.url}/failure"\n'
    )
    for beat in ("tick", "tick --spread", "run"):
        said = typed(*beat.split(), "--as", "core", code=2)
        assert "never comes due within 08:00-12:00" in said.stderr
        assert 'schedule.cron "0 8 * * *"' in said.stderr
    for command in (
        "send librarian hello",
        "peers",
        "status",
        "heartbeat",
        "inbox",
        "outbox",
        "metrics",
        "attention",
        "schedule remove",
        "config show",
    ):
        typed(*command.split(), "--as", "core")
    entries = typed("log", "--as", "core", "--level", "error", "--json").json
    assert [(one["event"], one["exit"]) for one in entries] == [("fault", 2)] * 3
    assert "never comes due" in entries[0]["text"]
    assert [path for _, path, _ in serving.seen] == ["/failure"] * 3
    said = typed("doctor", "--as", "core", code=1)
    assert "never comes due within 08:00-12:00" in said.stdout
    assert "→ `peer config set schedule.cron" in said.stdout


def test_damaged_settings_are_told_by_what_can_be_read(typed: PeerCli, serving: Server) -> None:
    file = typed.get_peer_dir("core") / "settings.toml"
    good = f'[ping]\nfailure = "{serving.url}/failure"\n'
    for damaged, why in (
        ("[schedule]\ncron = \n", "is no TOML"),
        ('[schedule]\ncorn = "x"\n', "no setting is called schedule.corn"),
        ("[run]\npoll_s = 0\n", "run.poll_s"),
    ):
        file.write_text(good + damaged)
        typed("tick", "--spread", "--as", "core", code=2)
        *_, entry = typed("log", "--as", "core", "--json").json
        assert (entry["event"], entry["exit"]) == ("fault", 2)
        assert why in entry["text"]
        said = typed("doctor", "--as", "core", "--json", code=1)
        (check,) = [one for one in said.json["checks"] if one["level"] == "bad"]
        assert check["check"] == "core: settings"
        assert why in check["text"]
        assert check["mend"]
    assert len(serving.seen) == 3


def test_a_variable_that_is_no_setting_is_told(typed: PeerCli) -> None:
    """Once, and nothing fails for it."""
    said = typed(
        "peers", "--as", "core", "--json", env={"PEER_LOG_FLIES": "3", "PEER_NAME": "core"}
    )
    assert said.stderr == (
        "peer: PEER_LOG_FLIES is no setting, and does nothing; is PEER_LOG_FILES meant?\n"
    )
    assert said.json
