"""End-to-end tests of `peer doctor` and `peer message quarantine`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.home import lock
from peer.home.clock import SystemClock
from peer.home.findings import Finding, FixResult, apply_fixes, finding_ok, finding_warn
from peer.home.storage.paths import Identity, select_identity
from peer.platform.shell import split_command
from peer.service.doctor import checks, permissions
from peer.service.doctor.permissions import check_home_permissions
from soma_registry import peer_folder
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
    assert "home" in list_check_names(result, "warn")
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
    assert "shared folder" in list_check_names(result, "warn")
    assert all(check["remedy"] for check in result.json["checks"] if check["severity"] != "ok")
    output = cli("doctor", code=1).stdout
    assert "chmod 600" in output
    assert "chmod 1777" in output
    assert output.splitlines()[-1].startswith("3 ")
    cli.share.rename(cli.base / "away")
    assert cli("doctor", "--as", "core", code=5).stdout.count("FAIL") == 3


@pytest.mark.integration
def test_doctor_fix_makes_the_home_private(cli: PeerCli) -> None:
    core = cli.get_peer_dir("core")
    (core / "home.db").chmod(0o644)
    (core / "key").chmod(0o640)
    core.chmod(0o755)
    cli.home.chmod(0o777)
    before = _snapshot_files(cli.base)
    check = cli("doctor", "--json", code=1)
    assert _snapshot_files(cli.base) == before, "a check changes nothing"
    safe = [
        (entry["check"], entry["severity"]) for entry in check.json["checks"] if entry["fixable"]
    ]
    assert set(safe) == {
        ("home", "critical"),
        ("core: permissions", "warn"),
    }
    assert "`peer doctor --fix` applies this fix" in cli("doctor", code=1).stdout
    result = cli("doctor", "--fix", "--json")
    assert result.json["ok"]
    assert {fix["error"] for fix in result.json["fixes"]} == {None}
    assert len(result.json["fixes"]) == len(safe)
    assert any("rekey --compromised" in fix["text"] for fix in result.json["fixes"])
    assert {path.stat().st_mode & 0o777 for path in core.iterdir()} == {0o600}
    assert core.stat().st_mode & 0o777 == 0o700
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
def test_doctor_warns_about_world_writable_share(
    cli: PeerCli,
) -> None:
    cli.share.chmod(0o777)
    result = cli("doctor", "--as", "core", "--fix", "--json").json
    assert result["fixes"] == []
    warnings = {
        entry["check"]: f"{entry['text']}; {entry['remedy']}"
        for entry in result["checks"]
        if entry["severity"] == "warn"
    }
    assert "chmod +t" in warnings["shared folder"]
    cli.share.chmod(0o1777)
    assert "shared folder" not in list_check_names(cli("doctor", "--as", "core", "--json"), "warn")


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
    monkeypatch.setattr(permissions, "HAS_PERMISSION_BITS", False)
    (cli.get_peer_dir("core") / "key").chmod(0o644)
    (finding,) = permissions.check_identity_permissions("core", str(cli.get_peer_dir("core")))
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


@pytest.mark.costly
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
        "import peer.service.tick.routing\n"
        "def broken(received, view): raise KeyError('poison')\n"
        "peer.service.tick.routing.HANDLERS['insight'] = broken\n"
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
