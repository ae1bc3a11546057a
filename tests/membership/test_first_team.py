"""End-to-end tests of creating a network and joining it by invitation."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.service.scheduling.service import read_service_status
from peer.trust.governance.ticket_codes import parse_code
from soma_protocol.records import replace
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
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
    assert (joined["admitted"], joined["pinned"]) == (False, True)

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
    laptop("join", share, "--code", code, "--every", "7", code=2)
    assert not (tmp_path / "laptop").exists(), "a failed join must create nothing"
    output = laptop("join", share, "--code", code).stdout
    assert "5 minutes" in output
    assert "peer setup\n" in output, "one invitation covers all agents of a machine"
    assert laptop("config", "schedule", "--json").json["every"] == "5m"
    kay("tick")
    laptop("tick")
    assert (kay.share / "peers" / "codex" / "heartbeat.json").exists()
    assert laptop("join", share, "--code", code, "--every", "never", "--json").json["every"] is None
    assert not laptop("config", "schedule", "--json").json["every"]


@pytest.mark.integration
def test_scheduled_inviter_runs_its_service_until_the_code_is_used(tmp_path: Path) -> None:
    """JOIN-6: the next scheduled tick may be minutes away."""
    kay = PeerCli(tmp_path, FakeSchedulerTools(tmp_path / "tools").environment)
    kay("init", str(kay.share), "--as", "kay", "--no-passphrase")
    try:
        code = kay("member", "invite", "codex", "--json").json["code"]
        joined = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", code, "--json")
        assert joined.json["admitted"]
        assert (kay.share / "peers" / "codex" / "heartbeat.json").exists()
        wait_until(lambda: read_service_status(str(kay.get_peer_dir("kay"))).state == "stopped")
    finally:
        kay("config", "schedule", "never")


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
    assert (result.json["admitted"], result.json["every"]) == (False, None)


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


@pytest.mark.costly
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

    assert not has_reminder(), "no other machine depends on the key yet"
    Machine(tmp_path, "laptop")("join", str(kay.share), "--code", invite_peer(kay, "codex"))
    kay("tick")
    assert has_reminder()
    copy = Path(kay("steward", "backup", str(tmp_path / "stick"), "--json").json["copy"])
    assert not has_reminder()
    shutil.rmtree(tmp_path / "desk")
    shutil.copytree(copy, tmp_path / "desk" / "stewards" / copy.name)
    kay("halt")  # The restored key can sign.


@pytest.mark.integration
def test_cancelled_or_replaced_invitation_code_is_refused(kay: Machine, tmp_path: Path) -> None:
    code = invite_peer(kay, "codex")
    laptop = Machine(tmp_path, "laptop")
    kay("member", "revoke", "codex")
    assert "codex" not in get_fingerprints(kay)
    output = laptop("join", str(kay.share), "--code", code, code=6).stderr
    assert "expired" in output
    assert "peer member invite" in output
    newer = invite_peer(kay, "codex")
    newest = invite_peer(kay, "codex")
    laptop("join", str(kay.share), "--code", newer, code=6)
    laptop("join", str(kay.share), "--code", newest)


@pytest.mark.integration
def test_join_rejects_truncated_or_altered_invitation_code(kay: Machine, tmp_path: Path) -> None:
    code = invite_peer(kay, "codex")
    other = str(replace(parse_code(code), expires_ms=0xFFFFFFFF * 60_000))
    ended = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", other, code=6)
    assert "`peer member invite`" in ended.stderr, "changing the expiry changes the key"
    for text in ("codex", code[:-3], code + "aaaa", "."):
        output = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", text, code=2).stderr
        assert "`peer member invite`" in output


@pytest.mark.costly
def test_invitation_pasted_outside_the_shared_folder_asks_for_the_folder(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path, {})
    assert "peer join DIR --code" in peer("join", "--code", "any", code=5).stderr
