"""End-to-end tests of creating a network and joining it by invitation, including stolen codes."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from peer.core.clock import SystemClock, SystemEntropy
from peer.core.keys import load_key
from peer.core.shared_folder import open_share
from peer.membership.join import join_by_code
from peer.stewards.invitations import finalize_invitations
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import select_identity
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError
from tests.support.network import FakeClock
from tests.support.peer_cli import PeerCli
from tests.support.scheduler_tools import FakeSchedulerTools


class Machine(PeerCli):
    """A CLI runner with its own home, standing in for a separate machine."""

    def __init__(self, base: Path, name: str) -> None:
        super().__init__(base, {"PEER_HOME": str(base / name), "LOGNAME": "kay"})


@pytest.fixture
def kay(tmp_path: Path) -> Machine:
    """Return the machine of a steward who has created a network."""
    machine = Machine(tmp_path, "desk")
    machine("init", str(machine.share), "--no-passphrase")
    return machine


def invite_peer(kay: Machine, name: str, *options: str) -> str:
    """Run `peer member invite` and return the code from the printed command."""
    args = kay("member", "invite", name, *options, "--home", str(kay.base / "desk")).stdout.split()
    assert args[:-1] == ["peer", "setup", str(kay.share), "--code"]
    return args[-1]


def get_fingerprints(kay: Machine) -> dict[str, str | None]:
    """Return each member's key fingerprint, by name."""
    return {
        member["name"]: member["fingerprint"]
        for member in kay("network", "show", "--json").json["members"]
    }


@pytest.mark.integration
def test_two_machines_exchange_messages_after_init_invite_and_join(tmp_path: Path) -> None:
    """JOIN-6."""
    kay = Machine(tmp_path, "desk")
    laptop = Machine(tmp_path, "laptop")
    share = str(kay.share)
    init_output = kay("init", share, "--no-passphrase").stdout
    assert len(init_output.splitlines()) == 4
    assert "peer member invite NAME" in init_output
    code = invite_peer(kay, "codex")
    joined = laptop("join", share, "--code", "-", "--json", stdin=code + "\n").json
    assert (joined["admitted"], joined["pinned"]) == (True, True)

    sent = kay("send", "codex", "why?", "--kind", "question").stdout.strip()
    [item] = laptop("status", "--json").json["action_items"]
    assert sent[:8] in item["remedy"], "the status must show the question, and no problem"
    (row,) = laptop("inbox", "--json").json
    assert (row["id"], row["from"], row["text"]) == (sent, "kay", "why?")
    laptop("message", "reply", sent, "because")
    (answer,) = kay("inbox", "--json").json
    assert (answer["from"], answer["text"]) == ("codex", "because")


@pytest.mark.integration
def test_join_with_code_installs_periodic_sync(kay: Machine, tmp_path: Path) -> None:
    tools = FakeSchedulerTools(tmp_path / "tools")
    laptop = Machine(tmp_path, "laptop")
    laptop.env |= tools.environment
    share = str(kay.share)
    code = invite_peer(kay, "codex")
    laptop("join", share, "--code", code, "--every", "7m", code=2)
    assert not (tmp_path / "laptop").exists(), "a failed join must create nothing"
    output = laptop("join", share, "--code", code).stdout
    assert "5 minutes" in output
    assert "peer setup\n" in output, "one invitation covers all agents of a machine"
    assert laptop("config", "schedule", "show", "--json").json["cron"] == "*/5 * * * *"
    assert (kay.share / "peers" / "codex" / "heartbeat.json").exists(), (
        "the first tick must have run"
    )
    assert laptop("join", share, "--code", code, "--every", "never", "--json").json["every"] is None
    assert not laptop("config", "schedule", "show", "--json").json["installed"]


@pytest.mark.integration
def test_init_installs_periodic_sync_for_the_stewards_own_peer(tmp_path: Path) -> None:
    """Otherwise senders would never get receipts for messages to the steward."""
    tools = FakeSchedulerTools(tmp_path / "tools")
    kay = Machine(tmp_path, "desk")
    kay.env |= tools.environment
    init_output = kay("init", str(kay.share), "--no-passphrase").stdout
    assert "5 minutes" in init_output
    assert kay("config", "schedule", "show", "--json").json["installed"]


@pytest.mark.integration
def test_join_without_available_scheduler_succeeds_with_warning(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-6."""
    result = Machine(tmp_path, "laptop")(
        "join", str(kay.share), "--code", invite_peer(kay, "codex"), "--json"
    )
    assert result.stderr.count("\n") == 1
    assert "codex" in result.stderr
    assert "`peer run`" in result.stderr
    assert (result.json["admitted"], result.json["every"]) == (True, None)


@pytest.mark.integration
def test_init_derives_cluster_name_from_folder_and_user(tmp_path: Path) -> None:
    kay = Machine(tmp_path, "desk")
    created = kay("init", str(tmp_path / "Team Drive"), "--no-passphrase", "--json").json
    assert (created["cluster"], created["steward"], created["mailbox"]) == (
        "team-drive-kay",
        "kay",
        "kay",
    )
    other = kay("init", str(tmp_path / "b"), "--cluster", "lab", "--no-passphrase", "--json").json
    assert other["cluster"] == "lab"


@pytest.mark.integration
def test_init_in_existing_network_explains_how_to_join(kay: Machine) -> None:
    output = kay("init", str(kay.share), code=2).stderr
    assert "--code CODE" in output


def test_commands_in_empty_home_suggest_setup_and_an_invitation(tmp_path: Path) -> None:
    new = Machine(tmp_path, "new")
    for output in (new("doctor").stdout, new("status", code=3).stderr, new("inbox", code=3).stderr):
        assert "peer setup" in output
        assert "peer member invite" in output


@pytest.mark.integration
def test_doctor_asks_for_key_backup_until_a_restorable_one_exists(
    kay: Machine, tmp_path: Path
) -> None:
    def has_reminder() -> bool:
        return "backup" in {check["check"] for check in kay("doctor", "--json").json["checks"]}

    assert has_reminder()
    copy = Path(kay("steward", "backup", str(tmp_path / "stick"), "--json").json["copy"])
    assert not has_reminder()
    shutil.rmtree(tmp_path / "desk")
    shutil.copytree(copy, tmp_path / "desk" / "stewards" / copy.name)
    kay("member", "invite", "codex")  # The restored key can sign.


@pytest.mark.integration
def test_backup_done_option_clears_doctor_reminder(kay: Machine) -> None:
    assert kay("steward", "backup", "--done", "--json").json["copy"] is None
    assert "backup" not in {check["check"] for check in kay("doctor", "--json").json["checks"]}


@pytest.mark.integration
def test_invited_peer_gets_a_mentor_after_it_has_switched_keys(
    kay: Machine, tmp_path: Path
) -> None:
    """MENTOR-1."""
    laptop = Machine(tmp_path, "laptop")
    laptop("join", str(kay.share), "--code", invite_peer(kay, "codex"))
    kay("member", "invite", "other")
    laptop("tick")
    third = Machine(tmp_path, "third")
    third("join", str(kay.share), "--code", invite_peer(kay, "third"))
    third("knowledge", "add", "The valves fail when it is damp.")
    for _ in range(8):
        third("tick")
    for machine in (laptop, third, laptop):
        machine("tick")
    assert laptop("knowledge", "mentor", "--json").json["mentor"]["name"] == "third"


@pytest.mark.integration
def test_invited_peer_switches_to_its_own_key_when_steward_next_signs_anything(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-6, JOIN-8."""
    laptop = Machine(tmp_path, "laptop")
    code = invite_peer(kay, "codex")
    laptop("join", str(kay.share), "--code", code)
    laptop("send", "kay", "received at once")
    assert len(kay("inbox", "--json").json) == 1
    laptop("send", "kay", "on its way")
    before = get_fingerprints(kay)["codex"]
    output = kay("member", "invite", "other").stderr
    after = get_fingerprints(kay)["codex"]
    assert before != after
    assert f"key: {after}" in output
    assert "\n  codex: its invitation key is no longer valid\n" in output
    assert "compromised" not in output, "the routine change must not look alarming"
    assert kay("tick", "--json").json["quarantined"] == 0, "codex resends it under its own key"
    third = Machine(tmp_path, "third")
    third("join", str(kay.share), "--code", invite_peer(kay, "third"))
    assert third("message", "quarantine", "list", "--json").json == [], (
        "codex has not switched keys yet"
    )
    laptop("tick")
    laptop("send", "kay", "under its own")
    kay("tick")
    trust = {message["text"]: message["trust"] for message in kay("inbox", "--json").json}
    assert (trust["received at once"], trust["under its own"]) == ("invited", "admitted")
    assert sorted(message["text"] for message in kay("inbox", "--json").json) == [
        "on its way",
        "received at once",
        "under its own",
    ]
    # Joining again is idempotent.
    assert laptop("join", str(kay.share), "--code", code, "--json").json["admitted"]


@pytest.mark.integration
def test_used_invitation_code_is_refused_in_second_home(kay: Machine, tmp_path: Path) -> None:
    """JOIN-7."""
    code = invite_peer(kay, "codex")
    Machine(tmp_path, "first")("join", str(kay.share), "--code", code)
    second = Machine(tmp_path, "second")
    for _ in range(2):
        output = second("join", str(kay.share), "--code", code, code=6).stderr
        assert "peer member revoke codex" in output
        kay("member", "invite", "other")  # Any signature invalidates the code's key.
    assert not (tmp_path / "second" / "peers").exists()


@pytest.mark.integration
def test_code_used_twice_pauses_both_homes_until_one_fingerprint_is_admitted(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-9."""
    code = invite_peer(kay, "codex")
    card = kay.share / "peers" / "codex" / "card.json"
    invitee = Machine(tmp_path, "true")
    thief = Machine(tmp_path, "thief")
    invitee("join", str(kay.share), "--code", code)
    invitee("tick")
    for file in (kay.share / "peers" / "codex").rglob("*.json"):
        file.unlink()  # This makes the code look unused to the thief.
    thief("join", str(kay.share), "--code", code)
    assert card.exists()
    assert "another peer also joined" in invitee("tick", code=6).stderr
    assert "another peer also joined" in thief("tick", code=6).stderr
    invitee("doctor", "--fix", code=1)  # The doctor must not rewrite a disputed card.
    invitee("send", "kay", "x", code=6)

    assert "`peer tick --as codex`" in kay("halt").stderr
    assert "codex" not in get_fingerprints(kay)
    output = invitee("tick", code=6).stderr
    fingerprint = output.partition("--fingerprint ")[2].strip(" `\n")
    kay("member", "admit", "codex", code=6)
    assert fingerprint in kay("network", "show").stdout
    assert fingerprint in invitee("status").stdout
    kay("member", "admit", "codex", "--fingerprint", fingerprint)
    kay("resume")
    invitee("tick")
    thief("tick", code=6)
    invitee("send", "kay", "it is me")
    assert [message["text"] for message in kay("inbox", "--json").json] == ["it is me"]


@pytest.mark.integration
def test_second_use_of_invitation_code_is_detected_even_if_thief_hides_the_traces(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-9."""
    code = invite_peer(kay, "codex")
    folder = kay.share / "peers" / "codex"
    invitee = Machine(tmp_path, "true")
    thief = Machine(tmp_path, "thief")
    invitee("join", str(kay.share), "--code", code)
    shutil.move(folder, tmp_path / "kept")
    thief("join", str(kay.share), "--code", code)
    shutil.copy(tmp_path / "kept" / "card.json", folder)
    for machine in (invitee, thief):
        assert "another peer also joined" in machine("tick", code=6).stderr
    assert "`peer tick --as codex`" in kay("halt").stderr
    assert "codex" not in get_fingerprints(kay)


@pytest.mark.integration
def test_repairing_invited_home_does_not_count_as_second_use_of_code(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-9."""
    laptop = Machine(tmp_path, "laptop")
    laptop("join", str(kay.share), "--code", invite_peer(kay, "codex"))
    for command in ("tick", "member repair", "tick"):
        laptop(*command.split())
    invitation_fingerprint = get_fingerprints(kay)["codex"]
    kay("member", "invite", "other")
    assert get_fingerprints(kay)["codex"] not in (invitation_fingerprint, None)


@pytest.mark.integration
def test_invitee_regains_name_from_thief_with_revoke_and_new_code(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-7."""
    code = invite_peer(kay, "codex")
    invitee = Machine(tmp_path, "true")
    thief = Machine(tmp_path, "thief")
    thief("join", str(kay.share), "--code", code)
    assert (
        "peer member revoke codex" in invitee("join", str(kay.share), "--code", code, code=6).stderr
    )
    kay("member", "revoke", "codex")
    invitee("join", str(kay.share), "--code", invite_peer(kay, "codex"))
    thief("send", "kay", "trust me", code=6)
    invitee("send", "kay", "it is me")
    assert [message["text"] for message in kay("inbox", "--json").json] == ["it is me"]


@pytest.mark.integration
def test_cancelled_or_replaced_invitation_code_is_refused(kay: Machine, tmp_path: Path) -> None:
    code = invite_peer(kay, "codex")
    laptop = Machine(tmp_path, "laptop")
    kay("member", "invite", "--cancel", "codex")
    assert "codex" not in get_fingerprints(kay)
    output = laptop("join", str(kay.share), "--code", code, code=6).stderr
    assert "expired" in output
    assert "peer member invite codex" in output
    newer = invite_peer(kay, "codex")
    newest = invite_peer(kay, "codex")
    laptop("join", str(kay.share), "--code", newer, code=6)
    laptop("join", str(kay.share), "--code", newest)
    assert "peer member revoke codex" in kay("member", "invite", "--cancel", "codex", code=6).stderr


@pytest.mark.integration
def test_expiry_removes_unused_invitation_but_keeps_joined_member(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-7, JOIN-8."""
    late = invite_peer(kay, "late", "--for", "2h")
    laptop = Machine(tmp_path, "laptop")
    laptop("join", str(kay.share), "--code", invite_peer(kay, "codex"))
    laptop("tick")
    folder, identity = select_identity(str(tmp_path / "desk"), "stewards", "kay", None)
    later = FakeClock()
    later.wall = SystemClock().wall_ms() + 30 * 86_400_000
    with pytest.raises(HumanNeededError, match=r"expired.*`peer member invite late`"):
        join_by_code(str(tmp_path / "x"), str(kay.share), late, later, SystemEntropy())
    signing = SigningSession(
        home=str(tmp_path / "desk"),
        identity=identity,
        archive=FolderArchive(folder),
        share=open_share(identity.share, "kay"),
        clock=later,
        entropy=SystemEntropy(),
        unlock=lambda: load_key(folder),
    )
    assert len(finalize_invitations(signing, folder)) == 2
    assert get_fingerprints(kay).keys() == {"codex"}
    assert finalize_invitations(signing, folder) == []
    assert (
        "`peer member invite late`" in laptop("join", str(kay.share), "--code", late, code=6).stderr
    )


@pytest.mark.integration
def test_deleting_invitees_folder_does_not_make_its_code_count_as_unused(
    kay: Machine, tmp_path: Path
) -> None:
    """The steward's home has seen the invitee's heartbeat and remembers it (JOIN-8)."""
    laptop = Machine(tmp_path, "laptop")
    laptop("join", str(kay.share), "--code", invite_peer(kay, "codex"))
    for machine in (laptop, kay):
        machine("tick")
    [invitations] = (tmp_path / "desk" / "stewards").glob("*/invitations.*.json")
    invitations.write_text(re.sub('"until":[0-9]+', '"until":1', invitations.read_text()))
    shutil.rmtree(kay.share / "peers" / "codex")
    assert "codex" not in kay("member", "invite", "other").stderr
    assert "codex" in get_fingerprints(kay)
    laptop("tick")
    invitation_fingerprint = get_fingerprints(kay)["codex"]
    kay("member", "invite", "--cancel", "other")
    assert get_fingerprints(kay)["codex"] not in (invitation_fingerprint, None)


@pytest.mark.integration
def test_steward_is_reminded_of_invitation_code_that_expired_unused(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-8."""

    def get_levels() -> dict[str, str]:
        return {
            item["text"]: item["severity"] for item in kay("status", "attention", "--json").json
        }

    invite_peer(kay, "late")
    Machine(tmp_path, "laptop")("join", str(kay.share), "--code", invite_peer(kay, "codex"))
    assert [*get_levels().values()] == ["info"], "an unexpired code needs no reminder"
    [invitations] = (tmp_path / "desk" / "stewards").glob("*/invitations.*.json")
    invitations.write_text(re.sub('"until":[0-9]+', '"until":1', invitations.read_text()))
    assert get_levels()["the invitation code for late expired unused"] == "critical"
    kay("member", "invite", "--cancel", "late")
    assert get_levels() == {}
    assert get_fingerprints(kay).keys() == {"codex"}


@pytest.mark.integration
def test_messages_survive_folder_outage_and_agent_hook_announces_each_once(
    kay: Machine, tmp_path: Path
) -> None:
    laptop = Machine(tmp_path, "laptop")
    away = tmp_path / "unplugged"

    def run_hook(event: str) -> str:
        options = ("--home", str(tmp_path / "laptop"), "--as", "codex")
        return laptop("hook", event, *options, stdin='{"stop_hook_active": false}').stdout

    laptop("join", str(kay.share), "--code", invite_peer(kay, "codex", "--mine"))
    kay("send", "codex", "in the evening", "--kind", "question")
    kay.share.rename(away)
    for machine, recipient in ((kay, "codex"), (laptop, "kay")):
        machine("send", recipient, "at night", "--kind", "question")
        for _ in range(3):
            machine("tick", code=5)
    assert f"cannot reach {kay.share}" in run_hook("SessionStart")
    assert run_hook("PreToolUse") == run_hook("Stop") == ""
    away.rename(kay.share)
    assert "1 unread message" in run_hook("Stop")
    kay("member", "invite", "other")  # This also replaces the invitation key.
    for machine in (laptop, kay, laptop):
        machine("tick")
    assert "2 unread messages" in run_hook("Stop")
    assert run_hook("Stop") == "", "each message is announced once"
    texts = [message["text"] for message in laptop("inbox", "--json").json]
    assert texts == ["in the evening", "at night"]
    assert [message["text"] for message in kay("inbox", "--json").json] == ["at night"]


@pytest.mark.integration
def test_join_explains_wrong_folder_or_missing_code_option(kay: Machine, tmp_path: Path) -> None:
    code = invite_peer(kay, "codex")
    laptop = Machine(tmp_path, "laptop")
    assert "no NETWORK.json" in laptop("join", str(tmp_path), "--code", code, code=5).stderr
    assert f"`peer join --code {code}`" in laptop("join", code, code=2).stderr
    assert not (tmp_path / "laptop").exists()


@pytest.mark.integration
def test_join_rejects_truncated_or_altered_invitation_code(kay: Machine, tmp_path: Path) -> None:
    code = invite_peer(kay, "codex")
    longer = canonical.decode_base64(code.partition(".")[2], 37)[:-4] + b"\xff" * 4
    other = f"codex.{canonical.encode_base64(longer)}"
    ended = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", other, code=6)
    assert "`peer member invite codex`" in ended.stderr, "changing the expiry changes the key"
    for text in ("codex", code[:-3], code + "aaaa", "."):
        output = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", text, code=2).stderr
        assert "`peer member invite`" in output


def test_invitation_pasted_outside_the_shared_folder_asks_for_the_folder(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path, {})
    assert "peer join DIR --code" in peer("join", "--code", "any", code=5).stderr
