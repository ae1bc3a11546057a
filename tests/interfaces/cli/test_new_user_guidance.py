"""Output that guides a new user: each message is accurate and names the next step."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.service.scheduling.crontab import is_cron_running
from soma_protocol.errors import HomeError
from tests.support.links import invite_bridge
from tests.support.peer_cli import PeerCli, make_network, run_on_terminal
from tests.support.scheduler_tools import FakeSchedulerTools

KAY = ("--as", "kay")
CORE = ("--as", "core")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def mailbox(peer: PeerCli) -> None:
    peer("join", str(peer.share), "--name", "kay")
    peer("member", "admit", "kay", "--steward")


@pytest.fixture
def laptop(tmp_path: Path) -> PeerCli:
    """Return a second machine with an empty home."""
    return PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "laptop")})


@pytest.fixture
def plant(laptop: PeerCli) -> tuple[str, ...]:
    """Return the arguments that link to an unrelated network."""
    folder = str(laptop.base / "plant")
    laptop("network", "create", folder, "--cluster", "plant", "--steward", "pia", "--no-passphrase")
    return (folder, *invite_bridge(laptop, "lab"))


@pytest.mark.integration
@pytest.mark.usefixtures("mailbox")
def test_steward_can_search_for_an_insight_and_see_the_peers_that_disputed_it(
    peer: PeerCli,
) -> None:
    insight = peer("knowledge", "add", "copper conducts", *CORE).stdout.strip()
    peer.tick_all()
    peer("knowledge", "rate", insight, "wrong", "--reason", "not mine", "--as", "scout")
    peer("tick", *KAY)
    hits = peer("knowledge", "search", "copper", "--json", *KAY).json["hits"]
    assert [row["id"] for row in hits] == [insight]
    assert "scout" in peer("knowledge", "show", insight, *KAY).stdout


@pytest.mark.integration
def test_rejoining_with_a_new_key_installs_the_tick_schedule(
    peer: PeerCli, laptop: PeerCli
) -> None:
    assert "--name scout --rekey`" in peer("member", "invite", "scout", code=2).stderr
    laptop.env |= FakeSchedulerTools(peer.base / "tools").environment
    joined = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json")
    assert "`peer network show`" in joined.stderr, "the command that shows the root"
    assert joined.json["every"] == "5m"
    assert laptop("config", "schedule", "--json").json["every"]


@pytest.mark.integration
def test_join_status_and_admit_commands_suggest_the_same_command_to_admit_a_new_key(
    peer: PeerCli, laptop: PeerCli
) -> None:
    command = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json").json[
        "admit_command"
    ]
    assert command in laptop("status").stdout
    assert peer("network", "show").stdout.endswith(f"{command}\n")


def test_steward_key_restored_from_backup_can_sign_a_halt(peer: PeerCli, laptop: PeerCli) -> None:
    assert "`peer setup`" in laptop("halt", code=3).stderr
    restore = ("steward", "restore", str(peer.base / "safe"))
    laptop(*restore, code=2)
    assert "peer steward restore" in peer("steward", "backup", "safe").stdout
    mount_point = peer.share.rename(peer.base / "mounted-elsewhere")
    laptop("join", str(mount_point), "--name", "kay")
    [backup] = (peer.base / "safe").iterdir()
    (backup / "unreadable").symlink_to("missing")
    laptop(*restore, code=HomeError.exit_code)  # This must not block the next attempt.
    (backup / "unreadable").unlink()
    for path in backup.rglob("*"):
        path.chmod(0o755)  # As on a USB stick with FAT.
    assert laptop(*restore, "--json").json == {"steward": "kay", "share": str(mount_point)}
    laptop("halt")
    laptop(*restore, code=2)  # An old backup must not replace a newer key.


def test_private_keys_are_not_copied_into_the_shared_folder(peer: PeerCli) -> None:
    files = set(peer.share.rglob("*"))
    peer("steward", "backup", str(peer.share), code=2)
    assert set(peer.share.rglob("*")) == files
    peer("tick", *CORE)


def test_resuming_one_peer_of_a_halted_network_names_the_wider_halt(peer: PeerCli) -> None:
    peer("halt")
    assert "wider halt" in peer("resume", "core", code=3).stderr


@pytest.mark.costly
@pytest.mark.usefixtures("mailbox")
def test_join_code_in_wrong_folder_does_not_suggest_creating_network(
    peer: PeerCli, laptop: PeerCli
) -> None:
    stderr = laptop("join", *peer("member", "invite", "guest").stdout.split()[3:], code=5).stderr
    assert "peer join DIR --code CODE" in stderr
    assert "create" not in stderr
    peer("tick", *CORE)
    listed = peer("member", "list", *CORE).stdout
    assert "idle" not in next(line for line in listed.splitlines() if "guest" in line)
    assert "kay" in listed, "stewards are listed as recipients"


@pytest.mark.integration
def test_network_show_lists_unconfirmed_halt_after_link_add(
    peer: PeerCli, plant: tuple[str, ...]
) -> None:
    peer("network", "link", "add", *plant, *CORE)
    peer("halt")
    assert "not confirmed yet by core" in peer("network", "show").stdout


@pytest.mark.integration
def test_halted_peer_shows_reason_and_resume_command(peer: PeerCli) -> None:
    peer("halt", "--reason", "smoke")
    screen = peer("status", *CORE).stdout
    assert screen.startswith("halted: the whole network (smoke)\n")
    assert "`peer resume`" in screen
    assert "*" not in peer("tick", *CORE).stdout + peer("network", "show").stdout


def test_new_goal_is_listed_before_the_next_tick(peer: PeerCli) -> None:
    assert (
        "`peer charter goal add ID TEXT`"
        in peer("charter", "goal", "add", "Keep it dry", code=2).stderr
    )
    assert "peer agent add" in peer("charter", "goal", "add", "dry", "Keep it dry").stdout
    assert "Keep it dry" in peer("charter").stdout


@pytest.mark.integration
def test_ask_and_doctor_suggest_the_next_command(peer: PeerCli) -> None:
    assert "`peer inbox --as core`" in peer("knowledge", "ask", "what conducts?", *CORE).stderr
    assert peer("doctor", *CORE).stdout.endswith("`peer setup --as core`\n")
    assert not peer("doctor", *CORE, "--json").json["set_up"]


@pytest.mark.integration
@pytest.mark.usefixtures("mailbox")
def test_steward_status_shows_pending_rekey_until_admitted(peer: PeerCli, laptop: PeerCli) -> None:
    command = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json").json[
        "admit_command"
    ]
    assert command in peer("status", *KAY).stdout
    peer(*command.split()[1:])
    assert "--rekey" not in peer("status", *KAY).stdout


def test_short_help_mentions_halt_command(laptop: PeerCli) -> None:
    assert "run, config, halt" in laptop("--help").stdout


def test_inbox_receives_messages_right_after_rekey_admission(peer: PeerCli) -> None:
    """Every peer that joins with an invitation code goes through this key change."""
    peer("join", "--rekey", "--as", "scout")
    peer("member", "admit", "scout", "--rekey")
    peer("knowledge", "ask", "what conducts?", *CORE)
    assert "what conducts?" in peer("inbox", "--as", "scout").stdout


@pytest.mark.integration
def test_link_add_shows_how_to_message_linked_cluster(
    peer: PeerCli, laptop: PeerCli, plant: tuple[str, ...]
) -> None:
    assert "`peer send NAME@plant TEXT" in peer("network", "link", "add", *plant, *CORE).stdout
    laptop("tick")
    peer("send", "pia@plant", "hello", "--as", "scout")
    assert "  en route  " in peer("message", "trace", "--as", "scout").stdout


@pytest.mark.integration
def test_status_suggests_rejoining_when_old_shared_folder_is_gone(peer: PeerCli) -> None:
    peer("network", "move", "new")
    shutil.rmtree(peer.share)
    assert "`peer join DIR --name core`" in peer("status", *CORE).stdout
    peer("join", "new", "--name", "core")
    peer("tick", *CORE)


@pytest.mark.integration
def test_terminal_wrapping_keeps_commands_whole_and_pipes_unwrapped(peer: PeerCli) -> None:
    command = peer("join", str(peer.share), "--name", "guest", "--json").json["admit_command"]
    piped = peer("network", "show").stdout
    screen = run_on_terminal(peer, ["network", "show"], 50)
    assert f"if its owner confirms the fingerprint: {command}\n" in piped
    assert screen.split() == piped.split()
    long_lines = [
        line.strip() for line in screen.splitlines() if len(line) > 50 and "/" not in line
    ]
    assert long_lines == [command]


@pytest.mark.integration
def test_replacement_machine_is_told_to_install_the_sandbox(peer: PeerCli, laptop: PeerCli) -> None:
    laptop.env |= FakeSchedulerTools(laptop.base / "tools").environment
    assert "peer setup" in laptop("join", str(peer.share), "--name", "core", "--rekey").stdout


@pytest.mark.integration
@pytest.mark.posix
def test_doctor_warns_if_the_schedule_needs_a_stopped_cron_daemon(peer: PeerCli) -> None:
    peer.env |= FakeSchedulerTools(peer.base / "tools").environment
    peer("config", "schedule", "5m", "--scheduler", "cron", *CORE)
    checks = {
        row["check"]: row["severity"] for row in peer.run(["doctor", "--json"]).json["checks"]
    }
    assert checks["schedule"] == ("ok" if is_cron_running() else "warn")


@pytest.mark.parametrize("command", ["charter goal add Ship", "halt"])
def test_signing_command_before_setup_suggests_setup(tmp_path: Path, command: str) -> None:
    error = PeerCli(tmp_path).run(command.split()).stderr.replace(str(tmp_path), "")
    assert "`peer setup`" in error
    assert "steward" not in error
    assert "agent pause" not in error
