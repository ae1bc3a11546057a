"""End-to-end tests of `peer doctor` and `peer message quarantine`."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.kernel.base import lock
from peer.kernel.base.clock import SystemClock
from peer.kernel.platform.shell import split_command
from peer.kernel.storage import open_home
from peer.kernel.storage.paths import DATABASE_FILE, Identity, select_identity
from peer.service.doctor import checks, fixes
from peer.service.doctor.fixes import check_home_permissions
from peer.service.findings import Finding, FixResult, apply_fixes, finding_ok, finding_warn
from soma_registry import peer_folder
from tests.support import homes
from tests.support.peer_cli import NAMES, ROOT, PeerCli, make_network

USUAL_WARNINGS = ["signing key"]  # That of the test network is not encrypted.


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def list_checks(result: Any) -> list[Any]:
    """Return the checks, except the warnings that `tests/conftest.py` has turned a sandbox off."""
    return [check for check in result.json["checks"] if not check["check"].endswith(": sandbox")]


def list_check_names(result: Any, level: str) -> list[str]:
    return [check["check"] for check in list_checks(result) if check["severity"] == level]


@pytest.mark.integration
def test_doctor_reports_no_errors_on_healthy_network(cli: PeerCli) -> None:
    cli("knowledge", "add", "--as", "core", "copper conducts", "--topic", "metal")
    result = cli("doctor", "--json")
    assert result.json["ok"] is True
    assert list_check_names(result, "critical") == []
    assert list_check_names(result, "warn") == USUAL_WARNINGS
    for name in NAMES:
        assert {f"{name}: {subject}" for subject in ("key", "database", "clock", "folder")} <= set(
            list_check_names(result, "ok")
        )
    assert not list(cli.share.rglob("canary"))


def test_doctor_runs_without_a_home_and_creates_none(tmp_path: Path) -> None:
    cli = PeerCli(tmp_path)
    result = cli("doctor", "--json")
    assert "packages" in list_check_names(result, "ok")
    cli("doctor", "--as", "nobody", code=3)
    assert not cli.home.exists()


def test_doctor_checks_shared_folder_in_a_home_with_only_a_steward_key(cli: PeerCli) -> None:
    (cli.home / "peers").rename(cli.base / "peers")
    assert list_check_names(cli("doctor", "--json"), "warn") == ["signing key"]
    (cli.base / "words").write_text("four random words")
    cli("steward", "protect", "--new-passphrase-file", "words")
    result = cli("doctor", "--json")
    assert {"signing key", "kay: folder"} <= set(list_check_names(result, "ok"))
    assert list_check_names(result, "warn") == []
    cli.share.rename(cli.base / "away")
    assert list_check_names(cli("doctor", "--json", code=5), "critical") == ["kay: folder"]


@pytest.mark.integration
def test_doctor_gives_a_remedy_for_every_problem(cli: PeerCli) -> None:
    (cli.get_peer_dir("core") / "key").chmod(0o644)
    (cli.get_peer_dir("librarian") / "home.db").write_bytes(b"garbage" * 1000)
    cli.home.chmod(0o777)
    (cli.share / "peers" / "scout" / "inbox").chmod(0o755)
    result = cli("doctor", "--json", code=1)
    assert set(list_check_names(result, "critical")) == {"home", "core: key", "librarian: database"}
    assert "scout: folder" in list_check_names(result, "warn")
    assert all(check["remedy"] for check in result.json["checks"] if check["severity"] != "ok")
    output = cli("doctor", code=1).stdout
    assert "chmod 600" in output
    assert "chmod 1777" in output
    assert output.splitlines()[-1].startswith("3 ")
    cli.share.rename(cli.base / "away")
    assert cli("doctor", "--as", "core", code=5).stdout.count("FAIL") == 3


def _write_stale_file(path: Path) -> Path:
    """Write a file as a process that crashed long ago would have left it."""
    path.write_bytes(b"half")
    os.utime(path, (1_000_000_000, 1_000_000_000))
    return path


@pytest.mark.integration
def test_doctor_fix_applies_safe_repairs_and_leaves_other_files(cli: PeerCli) -> None:
    """Other peers' files, files still being written and unknown files are kept."""
    core = cli.get_peer_dir("core")
    share = cli.share / "peers" / "core"
    (core / "home.db").chmod(0o644)
    (core / "key").chmod(0o640)
    core.chmod(0o755)
    cli.home.chmod(0o777)
    (share / "card.json").unlink()
    (share / "heartbeat.json").unlink()
    (share / "inbox").chmod(0o755)
    shutil.rmtree(cli.share / "peers" / "scout" / "outbox" / "feed")
    removable = [
        _write_stale_file(share / "outbox" / "feed" / ".core.aaaaaaaaaaaaaaaa"),
        _write_stale_file(cli.share / "peers" / "scout" / "inbox" / ".core.bbbbbbbbbbbbbbbb"),
        _write_stale_file(cli.share / "orders" / ".core.cccccccccccccccc"),
        _write_stale_file(core / "identity.json.123.new"),
    ]
    protected = [
        _write_stale_file(share / "inbox" / ".nobody.aaaaaaaaaaaaaaaa"),
        _write_stale_file(core / "notes.new"),
        share / "outbox" / "feed" / ".core.dddddddddddddddd",
        core / "settings.toml.124.new",
    ]
    for path in protected[2:]:
        path.write_bytes(b"under way")
    before = _snapshot_files(cli.base)
    check = cli("doctor", "--json", code=1)
    assert _snapshot_files(cli.base) == before, "a check changes nothing"
    safe = [
        (entry["check"], entry["severity"]) for entry in check.json["checks"] if entry["fixable"]
    ]
    assert set(safe) == {
        ("home", "critical"),
        ("core: permissions", "warn"),
        ("core: folder", "warn"),
        ("core: leftovers", "warn"),
        ("scout: folder", "warn"),
    }
    assert "`peer doctor --fix` applies this fix" in cli("doctor", code=1).stdout
    result = cli("doctor", "--fix", "--json")
    assert result.json["ok"]
    assert {fix["error"] for fix in result.json["fixes"]} == {None}
    assert len(result.json["fixes"]) == len(safe) + 1
    assert "core: public key" in {fix["check"] for fix in result.json["fixes"]}, (
        "the card is fixed once the key is private"
    )
    assert any("rekey --compromised" in fix["text"] for fix in result.json["fixes"])
    assert [path for path in removable if path.exists()] == []
    assert [path for path in protected if not path.exists()] == []
    assert {path.stat().st_mode & 0o777 for path in core.iterdir()} == {0o600}
    assert core.stat().st_mode & 0o777 == 0o700
    remaining = [entry for entry in list_checks(result) if entry["severity"] != "ok"]
    assert [entry["check"] for entry in remaining] == [*USUAL_WARNINGS, "core: heartbeat"]
    assert "peer tick" in remaining[-1]["remedy"]
    cli("tick", "--all")
    assert cli("doctor", "--fix", "--json").json["fixes"] == []
    assert list_check_names(cli("doctor", "--json"), "warn") == USUAL_WARNINGS


def _snapshot_files(base: Path) -> dict[str, tuple[int, bytes]]:
    """Return the mode and content of every path, except files that reading the home touches."""
    return {
        str(path): (path.stat().st_mode, path.read_bytes() if path.is_file() else b"")
        for path in base.rglob("*")
        if not path.name.startswith("home.db-") and path.name != "lock"
    }


def test_apply_fixes_reports_a_repair_that_fails(cli: PeerCli) -> None:
    def refuse() -> None:
        raise PermissionError(1, "Operation not permitted")

    results = apply_fixes([finding_warn("a", "wrong", "do it", refuse), finding_ok("b", "well")])
    assert results == [FixResult("a", "wrong", "[Errno 1] Operation not permitted")]


@pytest.mark.integration
@pytest.mark.parametrize("damage", ["stranger", "garbage", "folder"])
def test_doctor_fix_rewrites_a_peers_public_key_file_if_it_is_foreign_or_invalid(
    cli: PeerCli, damage: str
) -> None:
    """LAYOUT-7."""
    card = cli.share / "peers" / "core" / "card.json"
    before = card.read_bytes()
    if damage == "folder":
        card.unlink()
        card.mkdir()
    elif damage == "garbage":
        card.write_bytes(b"{}")
    else:
        home = cli.base / "thief"
        cli("join", str(cli.share), "--name", "core", "--rekey", "--home", str(home))
    warnings = list_check_names(cli("doctor", "--as", "core", "--json"), "warn")
    assert warnings == ["signing key", "core: public key"]
    cli("doctor", "--as", "core", "--fix")
    assert json.loads(card.read_bytes())["signed"]["key"] == json.loads(before)["signed"]["key"]


@pytest.mark.integration
def test_doctor_accepts_and_restores_public_key_file_with_a_pending_key_change(
    cli: PeerCli,
) -> None:
    """REKEY-1."""
    request = cli("join", "--rekey", "--as", "core", "--json").json
    card = cli.share / "peers" / "core" / "card.json"
    before = json.loads(card.read_bytes())["signed"]
    assert "requests a new key" in cli("doctor", "--as", "core").stdout
    card.unlink()
    cli("doctor", "--as", "core", "--fix")
    after = json.loads(card.read_bytes())["signed"]
    assert (after["key"], after["succession"]) == (before["key"], before["succession"])
    assert (
        cli("join", "--rekey", "--as", "core", "--json").json["fingerprint"]
        == request["fingerprint"]
    )


@pytest.mark.integration
def test_doctor_warns_about_world_writable_share_and_invalid_heartbeat(
    cli: PeerCli,
) -> None:
    cli.share.chmod(0o777)
    heartbeat = cli.share / "peers" / "core" / "heartbeat.json"
    heartbeat.unlink()
    heartbeat.mkdir()
    result = cli("doctor", "--as", "core", "--fix", "--json").json
    assert result["fixes"] == []
    warnings = {
        entry["check"]: f"{entry['text']}; {entry['remedy']}"
        for entry in result["checks"]
        if entry["severity"] == "warn"
    }
    assert "chmod +t" in warnings["core: folder"]
    assert "invalid file" in warnings["core: heartbeat"]
    cli.share.chmod(0o1777)
    assert "core: folder" not in list_check_names(cli("doctor", "--as", "core", "--json"), "warn")


def get_mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


@pytest.mark.integration
def test_doctor_fix_makes_every_home_directory_private(cli: PeerCli) -> None:
    for directory in (cli.home, cli.home / "peers", cli.home / "stewards"):
        directory.chmod(0o755)
    result = cli("doctor", "--as", "core", "--json").json
    remedies = [
        entry["remedy"]
        for entry in result["checks"]
        if entry["check"] == "home" and entry["severity"] == "warn"
    ]
    assert sorted(remedies) == sorted(
        f"`chmod 700 {cli.home / name}`" for name in ("", "peers", "stewards")
    )
    cli("doctor", "--fix")
    assert {
        get_mode(directory) for directory in (cli.home, cli.home / "peers", cli.home / "stewards")
    } == {0o700}
    assert "home" in list_check_names(cli("doctor", "--json"), "ok")


@pytest.mark.integration
def test_doctor_does_not_chmod_a_home_that_holds_other_files(cli: PeerCli) -> None:
    (cli.home / "public_html").mkdir()
    cli.home.chmod(0o755)
    result = cli("doctor", "--fix", "--json").json
    assert get_mode(cli.home) == 0o755
    (check,) = [entry for entry in result["checks"] if entry["check"] == "home"]
    assert (check["severity"], check["fixable"]) == ("warn", False)


def test_permission_check_is_skipped_on_non_posix_systems(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fixes, "HAS_PERMISSION_BITS", False)
    (cli.get_peer_dir("core") / "key").chmod(0o644)
    (finding,) = fixes.check_identity_permissions("core", str(cli.get_peer_dir("core")))
    assert (finding.severity, finding.fix) == ("ok", None)
    assert "not checked" in finding.text


def list_finding_texts(findings: Iterator[Finding], level: str) -> list[str]:
    return [finding.text for finding in findings if finding.severity == level]


@pytest.mark.integration
def test_doctor_detects_key_file_of_another_peer(cli: PeerCli) -> None:
    other = (cli.get_peer_dir("scout") / "key").read_bytes()
    (cli.get_peer_dir("core") / "key").write_bytes(other)
    result = cli("doctor", "--as", "core", "--json", code=1)
    assert list_check_names(result, "critical") == ["core: key"]


def test_doctor_warns_if_clock_is_behind_other_peers(cli: PeerCli) -> None:
    folder, identity = select_identity(str(cli.home), "peers", "core", None)
    home = open_home(os.path.join(folder, DATABASE_FILE))
    rows = list(homes.get_neighbours(home).values())
    assert not list_finding_texts(checks._check_clock(identity, home, SystemClock()), "warn")
    late = [
        row._replace(name=name, seen_wall_ms=row.seen_wall_ms - 600_000)
        for name, row in zip(("a", "b", "c"), rows * 2, strict=False)
    ]
    with home.transaction():
        homes.put_neighbours(home, late)
    (finding,) = checks._check_clock(identity, home, SystemClock())
    assert finding.severity == "warn"
    home.close()


def test_doctor_detects_home_on_shared_drive_and_low_disk_space(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, identity = select_identity(str(cli.home), "peers", "core", None)
    (text,) = list_finding_texts(
        checks._check_home_drive(str(cli.share / "home"), identity), "critical"
    )
    assert str(cli.share / "home") in text
    monkeypatch.setattr(checks, "diagnose_network_drive", lambda home: "the home is on nfs")
    assert list_finding_texts(checks._check_home_drive(str(cli.home), identity), "warn") == [
        "the home is on nfs"
    ]
    monkeypatch.setattr(checks, "MIN_FREE_BYTES", 2**62)
    assert len(list_finding_texts(checks._check_free_space("home", str(cli.home)), "warn")) == 1


@pytest.mark.integration
def test_doctor_detects_damaged_steward_key_and_corrupting_drive(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    next((cli.home / "stewards").glob("*/key")).write_bytes(b"garbage")
    assert "signing key" in list_check_names(
        cli("doctor", "--as", "core", "--json", code=1), "critical"
    )
    folder, identity = select_identity(str(cli.home), "peers", "core", None)
    monkeypatch.setattr(peer_folder, "probe_write", lambda share, name, probe: False)
    assert list_finding_texts(checks._check_share(identity, SystemClock(), folder), "critical")
    with lock.try_acquire(folder):  # The probe is skipped while a tick holds the lock.
        assert not list_finding_texts(
            checks._check_share(identity, SystemClock(), folder), "critical"
        )


@pytest.mark.integration
def test_doctor_detects_a_second_copy_of_a_package_shadowing_the_real_one(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "protocol" / "soma_protocol", tmp_path / "soma_protocol")
    program = (
        f"import sys; sys.path[:0] = [{str(tmp_path)!r}, {str(ROOT)!r}]\n"
        "from peer.service.doctor import checks\n"
        "print(*checks._check_packages())\n"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, cwd="/"
    )
    assert "severity='critical'" in result.stdout, result.stderr
    assert "pip uninstall" in result.stdout


def test_quarantine_entry_can_be_listed_shown_and_retried(cli: PeerCli) -> None:
    assert cli("message", "quarantine", "list", "--as", "core", "--json").json == []
    message = cli.share / "peers" / "core" / "inbox" / "scout.aaaaaaaa.1.page"
    message.write_bytes(b'{"not":"a page","\\u001b":"\x1b[31m"}')
    for _ in range(2):  # A possibly incomplete file is retried once.
        cli("tick", "--as", "core")
    assert not message.exists()
    (row,) = cli("message", "quarantine", "list", "--as", "core", "--json").json
    assert row.keys() >= {"file", "author", "rule", "reason", "at"}
    assert (row["file"], row["author"]) == (f"peers/core/inbox/{message.name}", "scout@lab")
    entry_id = str(row["id"])
    listed = cli("message", "quarantine", "list", "--as", "core").stdout
    for field in ("rule", "reason"):
        value = row[field].replace("\x1b", "<1b>")
        assert value in listed
    output = cli("message", "quarantine", "list", entry_id, "--as", "core").stdout
    assert "not" in output
    assert "\x1b" not in output
    assert "a page" in cli("message", "quarantine", "list", entry_id, "--as", "core").stdout
    assert (
        "content"
        in cli("message", "quarantine", "list", entry_id, "--as", "core", "--json").json[0]
    )
    retried = cli("message", "quarantine", "retry", entry_id, "--as", "core", "--json").json
    assert retried.items() >= {"state": "retried", "item": None}.items()
    assert cli("message", "quarantine", "list", "--as", "core", "--json").json == []
    cli("message", "quarantine", "retry", entry_id, "--as", "core", code=3)
    cli("message", "quarantine", "list", "0", "--as", "core", code=2)
    cli("message", "quarantine", "list", str(10**30), "--as", "core", code=2)
    message.symlink_to("/etc/passwd")
    cli("tick", "--as", "core")
    (row,) = cli("message", "quarantine", "list", "--as", "core", "--json").json
    released = cli("message", "quarantine", "retry", str(row["id"]), "--as", "core", "--json").json
    assert released["state"] == "retried"
    assert cli("message", "quarantine", "list", "--as", "core", "--json").json == []


@pytest.mark.integration
def test_quarantine_retry_reprocesses_item_whose_handler_failed(cli: PeerCli) -> None:
    item = cli(
        "knowledge", "add", "--as", "librarian", "copper conducts", "--topic", "metal"
    ).stdout.strip()
    broken = (
        "import peer.kernel.tick.routing\n"
        "def broken(received, view): raise KeyError('poison')\n"
        "peer.kernel.tick.routing.HANDLERS['insight'] = broken\n"
    )
    (cli.base / "sitecustomize.py").write_text(broken)
    poisoned = {"PYTHONPATH": f"{cli.base}:{ROOT}"}
    cli("tick", "--as", "librarian")
    for _ in range(3):
        assert cli("tick", "--as", "core", "--json", env=poisoned).json["processed"] == 0
    (row,) = cli("message", "quarantine", "list", "--as", "core", "--json").json
    assert (row["rule"], row["item"]) == ("ACT-3", item)
    assert "poison" in row["reason"]
    events = cli("message", "trace", "--as", "core", item, "--json").json["events"]
    assert [event["what"] for event in events] == ["received", "quarantined"]
    retried = cli("message", "quarantine", "retry", str(row["id"]), "--as", "core", "--json").json
    assert (retried["state"], retried["item"]) == ("retried", item)
    assert cli("tick", "--as", "core", "--json").json["processed"] == 1


def test_doctor_keeps_problem_and_remedy_apart_when_a_path_contains_a_semicolon(
    tmp_path: Path,
) -> None:
    folder = tmp_path / "a; b"
    folder.mkdir()
    (folder / "home.db").write_bytes(b"not a database" * 100)
    identity = Identity(name="core", cluster="lab", network="0" * 64, share="", key="")
    (finding,) = checks._check_database(str(folder), identity, SystemClock())
    assert str(folder) in finding.text
    assert "`peer member repair`" in finding.remedy
    assert "`peer member repair`" not in finding.text


def test_doctor_offers_a_fix_for_a_connected_home_whose_path_has_a_space(tmp_path: Path) -> None:
    home = tmp_path / "Application Support"
    for name in ("connections", "git", "peers", "plugins"):
        (home / name).mkdir(0o700, parents=True)
    home.chmod(0o755)
    [finding] = check_home_permissions(str(home))
    assert split_command(finding.remedy.strip("`")) == ["chmod", "700", str(home)]
    assert finding.fix is not None
