"""Bad input and damaged state give a one-line error with a fix, and readable data is kept."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from peer.home.storage import open_home, state_keys
from soma_protocol import canonical
from soma_registry import layout
from tests.support import homes
from tests.support.file_modes import remove_mode_bits, run_unprivileged
from tests.support.peer_cli import ROOT, PeerCli, make_network
from tests.support.polling import pause
from tests.support.processes import ChildProcess


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def make_other_network(base: Path) -> PeerCli:
    """Create a second, unrelated network that also has a peer named core."""
    base.mkdir()
    other = PeerCli(base)
    options = ("--cluster", "lab", "--steward", "eve", "--no-passphrase")
    other("network", "create", str(other.share), *options)
    other("join", str(other.share), "--name", "core")
    other("member", "admit", "core")
    return other


READ_ONLY_COMMANDS = (
    "inbox",
    "message trace",
    "knowledge feed",
    "member list",
    "status",
    "status attention",
)


@pytest.mark.costly
def test_commands_reject_a_shared_folder_that_the_peer_has_not_joined(peer: PeerCli) -> None:
    (peer.base / "empty").mkdir()
    (peer.base / "file").write_text("x")
    for path in ("empty", "file", "missing"):
        peer("join", path, "--name", "new", code=5)
    for path in ("empty", "file", "missing", "nats://127.0.0.1:4222"):
        for args in (
            ("send", "librarian", "x"),
            ("inbox",),
            ("tick",),
            (
                "member",
                "list",
            ),
            ("doctor",),
        ):
            result = peer(*args, "--as", "core", "--network", path, code=5)
            assert "--network" in result.stderr
            assert "`peer join " in result.stderr
            assert result.stdout == ""
    assert peer("message", "trace", "--as", "core", "--json").json == []
    assert os.listdir(peer.base / "empty") == []


@pytest.mark.costly
def test_shared_folder_of_another_network_is_rejected_unchanged(peer: PeerCli) -> None:
    other = make_other_network(peer.base / "other")
    peer("inbox", "--as", "core", "--network", str(other.share), code=5)
    shutil.rmtree(peer.share)
    shutil.copytree(other.share, peer.share)
    before = {p: p.read_bytes() for p in peer.share.rglob("*") if p.is_file()}
    for args in (
        ("inbox",),
        ("tick",),
        ("send", "librarian", "x"),
        (
            "member",
            "leave",
        ),
    ):
        result = peer(*args, "--as", "core", code=5)
        assert "ROOT-2" in result.stderr
    peer("network", "show", code=5)
    peer(
        "join",
        str(peer.share),
        "--name",
        "core",
        "--fingerprint",
        "abcde-fghi-jklm-nopqr-stuv-wxyz",
        code=5,
    )
    assert {p: p.read_bytes() for p in peer.share.rglob("*") if p.is_file()} == before
    assert peer("message", "trace", "--as", "core", "--json").json == []


@pytest.mark.integration
def test_path_joined_for_two_networks_selects_the_network_that_is_there_now(peer: PeerCli) -> None:
    other = make_other_network(peer.base / "other")
    root = other("network", "show", "--json").json["root"]
    away = peer.base / "away"
    peer.share.rename(away)
    shutil.copytree(other.share, peer.share)
    peer("join", str(peer.share), "--name", "core", code=5)
    peer("join", str(peer.share), "--name", "core", "--fingerprint", root, "--rekey")
    stderr = peer("tick", "--as", "core", code=6).stderr
    assert "`peer member admit core" in stderr
    shutil.rmtree(peer.share)
    away.rename(peer.share)
    assert peer("tick", "--as", "core", "--json").json["state"] == "idle"


@pytest.mark.costly
def test_shared_folder_with_forged_or_corrupt_network_id_file_is_rejected(peer: PeerCli) -> None:
    marker = peer.share / layout.MARKER
    value = canonical.decode(marker.read_bytes())
    value["root"]["signed"]["at"] += 1
    for data in (canonical.encode(value), b"{}", b"garbage", b""):
        marker.write_bytes(data)
        for args in (("inbox",), ("tick",), ("send", "librarian", "x")):
            peer(*args, "--as", "core", code=5)
    marker.unlink()
    peer("inbox", "--as", "core")  # Any peer restores a missing marker.
    marker.unlink()
    marker.mkdir()
    assert peer("inbox", "--as", "core", "--json").json == [], (
        "an unreadable marker is not another network"
    )
    peer("tick", "--as", "core", code=5)


@pytest.mark.integration
def test_missing_shared_folder_fails_tick_but_not_read_only_commands(
    peer: PeerCli,
) -> None:
    peer("send", "--as", "core", "librarian", "hello")
    peer.tick_all()
    peer.share.rename(peer.base / "away")
    for replaced in (False, True):
        if replaced:
            peer.share.mkdir()  # This looks like an unmounted drive.
        peer("tick", "--as", "librarian", code=5)
        result = peer("inbox", "--as", "librarian", "--json")
        assert [row["text"] for row in result.json] == ["hello"]
        assert result.stderr.startswith("peer: ")
        for command in READ_ONLY_COMMANDS:
            peer(*command.split(), "--as", "librarian")
    assert os.listdir(peer.share) == [], "nothing is created in an empty mount point"
    (error,) = [r for r in peer("tick", "--all", "--json", code=5).json if r["peer"] == "core"]
    assert "empty" in error["error"]


@pytest.mark.costly
def test_tick_restores_deleted_steward_documents_and_network_id_file(peer: PeerCli) -> None:
    """HALT-5, LAYOUT-7: deleting files that every home has cannot stop a network."""
    peer("halt", "librarian")
    peer("tick", "--as", "core")
    shutil.rmtree(peer.share / "charter")
    peer("tick", "--as", "core")
    before = {path: path.read_bytes() for path in peer.share.glob("*/*.json")}
    assert {path.parent.name for path in before} == {"charter", "orders"}
    marker = peer.share / "NETWORK.json"
    marker_bytes = marker.read_bytes()
    for deleted in (["orders"], ["charter"], ["orders", "charter"]):
        for folder in deleted:
            shutil.rmtree(peer.share / folder)
        marker.unlink()
        peer("tick", "--as", "core")
        assert {path: path.read_bytes() for path in peer.share.glob("*/*.json")} == before
        assert marker.read_bytes() == marker_bytes
    marker.unlink()
    assert peer("send", "--as", "core", "scout", "x", "--json").json["state"] == "delivered"
    marker.unlink()
    peer("resume")  # A steward's command restores it too.


def test_tick_and_admit_fail_without_writing_to_a_folder_that_holds_no_network(
    peer: PeerCli,
) -> None:
    """LAYOUT-7."""
    peer.share.rename(peer.base / "away")
    peer.share.mkdir()
    for name in (None, "letters"):
        if name:
            (peer.share / name).mkdir()
        peer("tick", "--as", "core", code=5)
        peer("member", "admit", "core", code=5)
        assert os.listdir(peer.share) == ([name] if name else [])


def test_unlistable_orders_folder_fails_tick_with_exit_5(peer: PeerCli) -> None:
    """HALT-5: it could hide a halt."""
    shutil.rmtree(peer.share / "orders")
    (peer.share / "orders").write_bytes(b"")
    assert "orders" in peer("tick", "--as", "core", code=5).stderr


@pytest.mark.integration
def test_read_only_shared_folder_queues_message_and_reports_error(peer: PeerCli) -> None:
    with remove_mode_bits(0o222, peer.share):
        result = run_unprivileged(peer, "send", "--as", "core", "librarian", "x", "--json")
        assert (result.exit_code, result.json["state"]) == (0, "queued")
        ticked = run_unprivileged(peer, "tick", "--as", "core")
        assert ticked.exit_code == 5, ticked
        assert ticked.stderr.startswith("peer: ")
        assert "access" in ticked.stderr
        doctor = run_unprivileged(peer, "doctor", "--as", "core", "--json")
        assert doctor.exit_code == 5
        failed = [row for row in doctor.json["checks"] if row["severity"] == "critical"]
        assert any(
            row["check"] == "core: folder" and "peers/core," in row["remedy"] for row in failed
        )
        assert "for the peers of this machine" in run_unprivileged(peer, "halt").stdout
    peer("resume")
    peer("tick", "--as", "core")
    peer("tick", "--as", "librarian")
    assert [row["text"] for row in peer("inbox", "--as", "librarian", "--json").json] == ["x"]


@pytest.mark.integration
def test_unreadable_shared_folder_fails_tick_but_not_inbox(peer: PeerCli) -> None:
    peer("send", "--as", "core", "librarian", "hello")
    peer.tick_all()
    with remove_mode_bits(0o777, peer.share):
        assert run_unprivileged(peer, "tick", "--as", "core").exit_code == 5
        result = run_unprivileged(peer, "inbox", "--as", "librarian", "--json")
        assert (result.exit_code, len(result.json)) == (0, 1)
        assert "access" in result.stderr


@pytest.mark.integration
def test_commands_fail_with_an_error_message_if_the_home_is_read_only_or_unreadable(
    peer: PeerCli,
) -> None:
    for bits in (0o222, 0o777):
        with remove_mode_bits(bits, peer.home / "peers"):
            for args in (("send", "librarian", "x"), ("tick",), ("inbox",), ("tick", "--all")):
                result = run_unprivileged(peer, *args, "--as", "core")
                assert result.exit_code == 1 or (bits == 0o222 and args == ("inbox",)), result
                assert result.exit_code == 0 or result.stderr.startswith("peer: ")
    peer("tick", "--as", "core")


@pytest.mark.integration
def test_full_shared_folder_queues_message_until_space_is_freed(peer: PeerCli) -> None:
    size = sum(file.stat().st_size + 4096 for file in peer.share.rglob("*")) + 200_000
    small = peer.base / "small"
    small.mkdir()
    mount_command = ["mount", "-t", "tmpfs", "-o", f"size={size}", "none", str(small)]
    if os.geteuid() != 0 or subprocess.run(mount_command, capture_output=True).returncode != 0:
        pytest.skip("no file system can be mounted here")
    try:
        peer.share.rename(peer.base / "old")
        shutil.copytree(peer.base / "old", small / "share")
        peer.share.symlink_to(small / "share")
        with open(small / "ballast", "wb", buffering=0) as ballast, suppress(OSError):
            while True:
                ballast.write(b"x" * 4096)
        result = peer("send", "--as", "core", "librarian", "x" * 30_000, "--json")
        assert result.json["state"] == "queued"
        assert "space" in peer("tick", "--as", "core", code=5).stderr
        assert peer("inbox", "--as", "core", "--json").json == []
        (small / "ballast").unlink()
        peer("tick", "--as", "core")
        peer("tick", "--as", "librarian")
        assert len(peer("inbox", "--as", "librarian", "--json").json) == 1
    finally:
        subprocess.run(["umount", "-l", str(small)], check=True)


def test_commands_fail_on_a_missing_or_invalid_home_without_creating_it(peer: PeerCli) -> None:
    for home in ("missing", "file", "x" * 300):
        (peer.base / "file").write_text("x")
        code = 3 if home == "missing" else 1
        for args in (("inbox",), ("tick",), ("send", "librarian", "x"), ("tick", "--all")):
            peer(*args, "--home", home, code=code)
    assert not (peer.base / "missing").exists()


def test_damaged_identity_does_not_affect_other_peers_commands(peer: PeerCli) -> None:
    identity = peer.get_peer_dir("core") / "identity.json"
    identity.write_bytes(b"garbage")
    assert str(identity) in peer("inbox", "--as", "core", code=1).stderr
    assert peer("inbox", "--as", "librarian", "--json").json == []
    peer("tick", "--as", "librarian")


def test_missing_damaged_or_world_readable_key_is_reported(peer: PeerCli) -> None:
    key = peer.get_peer_dir("core") / "key"
    original = key.read_bytes()
    key.chmod(0o644)
    assert "chmod 600" in peer("tick", "--as", "core", code=1).stderr
    key.chmod(0o600)
    key.write_bytes(b"garbage")
    assert "damaged" in peer("send", "--as", "core", "librarian", "x", code=1).stderr
    key.unlink()
    assert "backup" in peer("tick", "--as", "core", code=1).stderr
    assert peer("inbox", "--as", "core", "--json").json == []
    key.write_bytes(original)
    key.chmod(0o600)
    peer("tick", "--as", "core")


@pytest.mark.integration
def test_repair_sets_corrupt_database_aside_and_recovers_messages(peer: PeerCli) -> None:
    for number in range(3):
        peer("send", "--as", "core", "librarian", f"message {number} " + "x" * 3000)
    peer.tick_all()
    database = peer.get_peer_dir("librarian") / "home.db"
    data = bytearray(database.read_bytes())
    data[100:2000] = b"\xff" * 1900
    database.write_bytes(data)
    for args in (("inbox",), ("tick",), ("send", "core", "x"), ("status",)):
        result = peer(*args, "--as", "librarian", code=1)
        assert "peer member repair" in result.stderr
    assert peer("doctor", "--as", "librarian", code=1).stdout.count("peer member repair") == 1
    repaired = peer("member", "repair", "--as", "librarian", "--json").json
    assert Path(repaired["archived_database"]).is_file(), "the damaged one is kept"
    database.write_bytes(b"garbage" * 500)
    repaired = peer("member", "repair", "--as", "librarian", "--json").json
    assert Path(repaired["archived_database"]).read_bytes() == b"garbage" * 500
    peer("tick", "--as", "librarian")
    peer.tick_all(2)
    texts = [row["text"][:9] for row in peer("inbox", "--as", "librarian", "--all", "--json").json]
    assert sorted(texts) == ["message 0", "message 1", "message 2"], (
        "each message is received again exactly once"
    )


@pytest.mark.costly
@pytest.mark.parametrize("content", [None, b""], ids=["gone", "empty"])
def test_missing_or_empty_database_requires_repair(peer: PeerCli, content: bytes | None) -> None:
    epoch = peer("status", "--as", "core", "--json").json["epoch"]
    database = peer.get_peer_dir("core") / "home.db"
    database.unlink()
    if content is not None:
        database.write_bytes(content)
    for args in (("inbox",), ("tick",), ("send", "librarian", "x")):
        assert "peer member repair" in peer(*args, "--as", "core", code=1).stderr
    assert peer("member", "repair", "--as", "core", "--json").json["epoch"] != epoch
    peer("tick", "--as", "core")


@pytest.mark.integration
def test_tick_all_continues_past_damaged_identity(peer: PeerCli) -> None:
    identity = peer.get_peer_dir("core") / "identity.json"
    identity.write_bytes(b"{")
    ticked = peer("tick", "--all", "--json", code=1).json
    assert {row["peer"] for row in ticked if "error" not in row} == {"librarian", "scout"}
    assert str(identity) in next(row["error"] for row in ticked if "error" in row)
    checks = peer("doctor", "--json", code=1).json["checks"]
    assert [row["check"] for row in checks if row["severity"] == "critical"] == ["identity"]
    assert peer("inbox", "--as", "librarian").stdout


@pytest.mark.integration
def test_peer_restored_from_backup_is_paused_until_repair(peer: PeerCli) -> None:
    folder = peer.get_peer_dir("core")
    backup = peer.base / "backup"
    shutil.copytree(folder, backup)
    peer("tick", "--as", "core")
    peer("send", "--as", "core", "librarian", "after the backup")
    shutil.rmtree(folder)
    shutil.copytree(backup, folder)
    result = peer("send", "--as", "core", "librarian", "x", code=6)
    assert "peer member repair" in result.stderr
    assert peer("tick", "--as", "core", "--json", code=6).json["state"] == "paused"
    assert peer("status", "--as", "core", "--json").json["paused"]
    assert "peer member repair" in peer("status", "attention", "--as", "core").stdout
    assert "paused" in peer("status", "--as", "core").stdout
    assert "paused" in peer("doctor", "--as", "core", code=1).stdout
    epoch = peer("status", "--as", "core", "--json").json["epoch"]
    assert peer("member", "repair", "--as", "core", "--json").json["epoch"] != epoch
    peer("tick", "--as", "core")
    peer("send", "--as", "core", "librarian", "again")


@pytest.mark.integration
def test_clock_set_back_is_reported_without_stopping_ticks(peer: PeerCli) -> None:
    with closing(open_home(str(peer.get_peer_dir("core") / "home.db"))) as home:
        homes.set_value(
            home,
            state_keys.LAST_WALL_MS,
            homes.get_value(home, state_keys.LAST_WALL_MS) + 7_200_000,
        )
    checks = peer("doctor", "--as", "core", "--json", code=1).json["checks"]
    assert [row["check"] for row in checks if row["severity"] == "critical"] == ["core: clock"]
    report = peer("tick", "--as", "core", "--json").json
    assert any("clock" in problem and "`peer doctor" in problem for problem in report["problems"])
    assert report["state"] == "idle"
    peer("send", "--as", "core", "librarian", "x")


def test_non_utf8_arguments_are_rejected(peer: PeerCli) -> None:
    peer("send", "--as", "core", "librarian", b"\xff\xfe", code=2)
    peer("send", "--as", b"\xff", "librarian", "x", code=3)
    peer("send", "--as", "core", b"\xff", "x", code=2)
    peer("message", "show", "--as", "core", b"\xff\xff\xff\xff", code=2)
    peer("message", "trace", "--as", "core", "k3va' OR 1", code=2)
    peer("halt", "--reason", b"\xff", code=2)
    peer("join", b"/tmp/\xff", "--name", "new", code=2)
    peer("join", str(peer.share), "--name", b"\xff", code=2)
    (peer.base / "latin").write_bytes("Grüße, K".encode() + b"\xe4se")
    assert "UTF-8" in peer("send", "--as", "core", "librarian", "--file", "latin", code=2).stderr
    peer("inbox", "--home", b"/tmp/\xff", code=3)
    assert peer("message", "trace", "--as", "core", "--json").json == []


@pytest.mark.costly
def test_oversized_arguments_are_rejected_with_short_error(peer: PeerCli) -> None:
    long_text = "x" * 100_000
    result = peer("send", "--as", "core", "librarian", long_text, code=2)
    assert len(result.stderr) < 2000
    commands = (
        ("message", "show", long_text),
        ("inbox", "--as", long_text),
        ("halt", long_text),
        ("member", "list", "--network", long_text),
    )
    for args in commands:
        result = peer.run([*args, "--as", "core"] if "--as" not in args else args)
        assert result.exit_code in (2, 3, 5), result.exit_code
        assert len(result.stderr) < 2000
        assert "Traceback" not in result.stderr
    (peer.base / "film").write_bytes(b"x" * 200_000)
    peer("send", "--as", "core", "librarian", "--file", "film", code=2)
    peer("send", "--as", "core", "librarian", "--file", "/dev/zero", code=2)
    peer("send", "--as", "core", "librarian", "x" * 60_001, code=2)
    peer("send", "--as", "core", "librarian", "\x01" * 20_000, code=2)  # Six bytes each in JSON.
    peer("send", "--as", "core", "librarian", "x" * 60_000)
    peer.tick_all()
    assert len(peer("inbox", "--as", "librarian", "--json").json[0]["text"]) == 60_000


@pytest.mark.integration
def test_broken_pipe_and_interrupt_exit_without_traceback(peer: PeerCli) -> None:
    for number in range(3):
        peer("send", "--as", "core", "librarian", f"{number}" * 50_000)
    peer.tick_all()
    process = ChildProcess(
        peer.build_argv("inbox", "--as", "librarian", "--json"),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=peer.environment,
    )
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdout.read(10)
    process.stdout.close()
    assert process.wait(20) == 141
    assert process.stderr.read() == b""
    process.stderr.close()
    waiting = ChildProcess(
        peer.build_argv("send", "--as", "core", "librarian", "x", "--wait", "processed"),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=peer.environment,
    )
    assert waiting.stdout is not None
    waiting.stdout.readline()
    pause(0.3, "the interrupt arrives during the wait")
    waiting.send_signal(signal.SIGINT)
    _, err = waiting.communicate(timeout=20)
    assert waiting.returncode == 130
    assert b"Traceback" not in err


@pytest.mark.integration
def test_unexpected_exception_prints_traceback(peer: PeerCli) -> None:
    (peer.base / "sitecustomize.py").write_text(
        "import peer.bus.mail.mailbox\n"
        "def broken(*arguments): raise AssertionError('a bug')\n"
        "peer.bus.mail.mailbox.poll_for_changes = broken\n"
    )
    path = os.pathsep.join([str(peer.base), str(ROOT)])
    result = peer.run(["inbox", "--as", "core"], env={"PYTHONPATH": path})
    assert result.exit_code == 1
    assert "AssertionError: a bug" in result.stderr


NO_CONSOLE_PRELUDE = "import sys, os; sys.stdout = sys.stderr = None; "


@pytest.mark.integration
@pytest.mark.parametrize(
    ("code", "exit_code"),
    [
        ("from peer.interfaces.cli import main; sys.exit(main(['tick', '--as', 'core']))", 0),
        (
            "from peer.interfaces.cli import main; "
            "sys.exit(main(['message', 'show', 'nothing', '--as', 'core']))",
            3,
        ),
        (
            "from peer.home import shared_folder as f; f.MAX_STALL_MS = 0;"
            "f._exit_when_stalled(f.WatchdogShare(None, None))",
            5,
        ),
    ],
)
def test_process_without_console_exits_with_correct_code(
    peer: PeerCli, code: str, exit_code: int
) -> None:
    """There is no stdout or stderr under pythonw. The last case is a hung shared folder."""
    done = subprocess.run(
        [sys.executable, "-c", NO_CONSOLE_PRELUDE + code], env=peer.environment, check=False
    )
    assert done.returncode == exit_code


def test_extra_argument_suggests_quotes_only_if_the_command_takes_a_text(peer: PeerCli) -> None:
    assert "in quotes" in peer("knowledge", "add", "fix", "the", "prices", code=2).stderr
    assert "in quotes" not in peer("doctor", "now", code=2).stderr
