"""Joining with an invitation code: waiting, races, wrong clocks, kills and retries."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from peer.home import lock
from peer.home.clock import SystemClock, SystemEntropy
from peer.membership import join, pending_join
from peer.membership.join import JoinResult
from peer.membership.pending_join import JoinRefusedError
from peer.trust.governance.ticket_codes import parse_code
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import UsageError
from tests.support.daemon_process import DaemonProcess
from tests.support.git_team import INIT_OPTIONS, list_texts
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.servers.git_servers import https_server  # noqa: F401
from tests.support.servers.nats_servers import get_shared_server


class Team:
    """The steward kay, who has invited scout and never ticks unasked, and two empty machines."""

    def __init__(self, base: Path, location: str | None = None) -> None:
        self.share = base / "share"
        self.location = location or str(self.share)
        self.kay, self.first, self.second = (PeerCli(base / name) for name in "kab")
        for machine in (self.kay, self.first, self.second):
            machine.base.mkdir()
        self.kay("init", self.location, *INIT_OPTIONS)
        self.code = self.invite("scout")

    def invite(self, name: str, *options: str) -> str:
        return str(self.kay("member", "invite", name, *options, "--json").json["code"])

    def join(self, machine: PeerCli, code: str | None = None) -> Any:
        options = ("--code", code or self.code, "--every", "never", "--json")
        return machine("join", self.location, *options).json

    def request(self, machine: PeerCli) -> JoinResult:
        home = str(machine.home)
        return join.join_by_code(home, self.location, self.code, SystemClock(), SystemEntropy())

    def get_refusal(self, machine: PeerCli) -> str:
        with pytest.raises(JoinRefusedError) as raised:
            self.request(machine)
        return raised.value.reason

    def check_mail(self, machine: PeerCli, name: str = "scout") -> None:
        self.kay("send", name, "ping")
        assert list_texts(machine) == ["ping"]
        machine("send", "kay", "pong")
        assert list_texts(self.kay) == ["pong"]


@pytest.fixture
def team(tmp_path: Path) -> Team:
    return Team(tmp_path)


def get_severities(machine: PeerCli) -> dict[str, str]:
    items = machine("status", "--json").json["action_items"]
    return {item["kind"]: item["severity"] for item in items}


def read_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.costly
def test_pending_join_says_so_and_the_next_commands_complete_it(team: Team) -> None:
    """JOIN-6, JOIN-12."""
    joined = team.join(team.first)
    assert (joined["admitted"], joined["waiting_for"]) == (False, "kay")
    team.first("config", "set", "run.poll_s", "5")
    assert team.first("tick", "--json").json["state"] == "paused"
    team.first("send", "kay", "too early", code=6)
    assert get_severities(team.first) == {"joining": "warn"}
    assert not (team.share / "peers" / "scout").exists()

    team.check_mail(team.first)
    assert get_severities(team.first) == {}
    [notice] = team.kay("status", "--json").json["action_items"]
    assert joined["fingerprint"] in notice["text"]
    assert team.join(team.first)["admitted"], "joining again changes nothing"
    assert not list(team.share.glob("charter/request.*"))


@pytest.mark.costly
def test_pending_home_does_not_store_the_code(team: Team) -> None:
    team.join(team.first)
    secret = parse_code(team.code).secret
    forms = (secret, canonical.encode_base64(secret).encode(), team.code[-30:].encode())
    assert not any(form in data for data in read_files(team.first.home).values() for form in forms)


@pytest.mark.costly
def test_doctor_does_not_claim_the_name_for_a_pending_peer(team: Team) -> None:
    """JOIN-6."""
    team.join(team.first)
    no_installation = {"PEER_WORK_SANDBOX": "off", "PEER_WORK_AWAKE": "no"}
    checks = team.first("doctor", "--fix", "--json", env=no_installation).json["checks"]
    assert "scout: joining" in {check["check"] for check in checks}
    assert not (team.share / "peers" / "scout").exists()


@pytest.mark.costly
@pytest.mark.parametrize("new_name", ["scout", "other"])
def test_loser_of_two_joins_is_told_and_can_use_a_new_code(team: Team, new_name: str) -> None:
    """JOIN-6."""
    machines = [team.first, team.second]
    for machine in machines:
        team.join(machine)
    team.kay("tick")
    by_exit_code = {machine.run(["tick"]).exit_code: machine for machine in machines}
    assert by_exit_code.keys() == {0, 6}
    loser = by_exit_code[6]
    files = read_files(team.share)
    assert get_severities(loser) == {"joining": "critical"}
    assert team.get_refusal(loser) == "used"
    assert read_files(team.share) == files

    team.kay("member", "revoke", "scout")
    team.join(loser, team.invite(new_name))
    team.check_mail(loser, new_name)
    by_exit_code[0]("send", "kay", "revoked", code=6)


@pytest.mark.costly
def test_used_code_reads_nothing_in_a_folder_that_hides_its_use(team: Team) -> None:
    """JOIN-6."""
    team.join(team.first)
    for machine in (team.kay, team.first):
        machine("tick")
    team.kay("send", "scout", "private")
    assert team.get_refusal(team.second) == "used"
    assert not (team.second.home / "peers").exists()
    for path in (*team.share.glob("charter/admission.*"), *team.share.glob("peers/scout/*.json")):
        path.unlink()
    assert not team.join(team.second)["admitted"]
    assert list_texts(team.second) == []
    team.kay("tick")
    team.second("tick", code=6)
    assert (list_texts(team.first), list_texts(team.second)) == (["private"], [])


@pytest.mark.costly
def test_expired_code_fails_although_the_joiners_clock_is_set_back(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    """JOIN-6."""
    team.join(team.first)
    later_ms = SystemClock().wall_ms() + 2 * DAY_MS
    with monkeypatch.context() as patch:
        patch.setattr(SystemClock, "wall_ms", lambda self: later_ms)
        assert team.get_refusal(team.second) == "expired_locally"
        team.kay("tick")
    team.first("tick", code=6)
    assert team.get_refusal(team.second) == "expired"
    team.kay("send", "scout", "hello", code=3)


@pytest.mark.costly
@pytest.mark.parametrize("command", ["revoke scout"])
def test_cancelling_does_not_first_admit_the_waiting_joiner(team: Team, command: str) -> None:
    """JOIN-6, JOIN-12."""
    team.join(team.first)
    team.kay("member", *command.split())
    team.kay("tick")
    assert not list(team.share.glob("charter/admission.*"))
    team.first("tick", code=6)
    team.join(team.first, team.invite("scout"))
    team.check_mail(team.first)


@pytest.mark.costly
def test_joiner_is_told_that_its_admitter_was_restored(team: Team) -> None:
    team.kay("member", "repair")
    team.kay("tick")
    assert team.get_refusal(team.first) == "cancelled"


@pytest.mark.costly
def test_revoked_home_joins_again_with_a_new_key(team: Team) -> None:
    former = team.join(team.first)
    for machine in (team.kay, team.first, team.kay):
        machine("tick")
    team.kay("member", "revoke", "scout")
    assert "new_member" not in get_severities(team.kay)
    code = team.invite("scout")
    fingerprint = team.join(team.first, code)["fingerprint"]
    assert team.join(team.first, code)["fingerprint"] == fingerprint != former["fingerprint"]
    for machine in (team.kay, team.first):
        machine("tick")
    team.check_mail(team.first)


@pytest.mark.costly
@pytest.mark.parametrize("fault", ["deleted", "damaged", "moved"])
def test_pending_peer_repeats_a_lost_request(team: Team, tmp_path: Path, fault: str) -> None:
    """JOIN-8."""
    team.join(team.first)
    [request] = team.share.glob("charter/request.*")
    request.unlink()
    if fault == "damaged":
        request.write_bytes(b"{}")
    elif fault == "moved":
        team.kay("network", "move", str(tmp_path / "new"))
    team.kay("tick")
    team.first("tick")
    assert not list(tmp_path.glob("*/peers/scout"))
    team.check_mail(team.first)


@pytest.mark.costly
@pytest.mark.parametrize(
    "step",
    [
        "join.write_private",
        "join._store_roots",
        "join.save_identity",
        "pending_join.publish_request",
    ],
)
def test_interrupted_join_can_be_repeated(
    team: Team, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def kill(*arguments: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(f"peer.membership.{step}", kill)
        with pytest.raises(KeyboardInterrupt):
            team.request(team.first)
    team.join(team.first)
    team.check_mail(team.first)


@pytest.mark.costly
def test_joiner_waits_only_for_an_admitter_whose_daemon_runs(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    """JOIN-6."""
    monkeypatch.setattr(pending_join, "sleep_ms", lambda ms: team.kay("tick"))
    assert team.request(team.first).pending is not None
    team.code = team.invite("other")
    with lock.try_acquire(str(team.kay.get_peer_dir("kay")), lock.DAEMON_LOCK):
        team.kay("tick")
    with monkeypatch.context() as patch:
        patch.setattr(pending_join, "MAX_WAIT_MS", 0)
        assert team.request(team.second).pending is not None
    assert team.request(team.second).pending is None


@pytest.mark.costly
def test_steward_without_a_peer_names_another_admitter(team: Team) -> None:
    team.join(team.first)
    for machine in (team.kay, team.first):
        machine("tick")
    shutil.rmtree(team.kay.home / "peers")
    team.kay("member", "invite", "other", code=2)
    joined = team.join(team.second, team.invite("other", "--admitted-by", "scout"))
    assert joined["waiting_for"] == "scout"
    team.first("tick")
    team.second("send", "scout", "hello")
    assert list_texts(team.first) == ["hello"]


@pytest.mark.costly
def test_code_is_read_from_a_file_or_a_prompt(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    (team.first.base / "code.txt").write_text(f"peer setup DIR --code {team.code}\n", "utf-16")
    assert team.join(team.first, "code.txt")["name"] == "scout"
    monkeypatch.setattr("peer.interfaces.cli.invitation_code.is_terminal", lambda stream: True)
    monkeypatch.setattr("click.termui.hidden_prompt_func", lambda prompt: team.code)
    team.second("join", team.location, "--every", "never")
    assert get_severities(team.second) == {"joining": "warn"}


@pytest.mark.integration
@pytest.mark.parametrize("backend", ["folder", "git", "nats"])
def test_one_command_joins_while_the_inviters_daemon_runs(
    tmp_path: Path, request: pytest.FixtureRequest, backend: str
) -> None:
    """JOIN-6."""
    location = None
    if backend == "git":
        location = request.getfixturevalue("https_server").create_repository()
    elif backend == "nats":
        location = get_shared_server().share_url("joined-by-code")
    team = Team(tmp_path, location)
    daemon = DaemonProcess(team.kay, "--json").wait_until_ready()
    try:
        wait_until(lambda: daemon.ticks)
        assert team.join(team.first, team.invite("server"))["admitted"]
    finally:
        daemon.stop()
    team.check_mail(team.first, "server")


@pytest.mark.integration
def test_joiners_daemon_completes_the_join_once_the_inviter_returns(team: Team) -> None:
    """JOIN-6."""
    team.join(team.first)
    daemon = DaemonProcess(team.first, "--json").wait_until_ready()
    try:
        wait_until(lambda: daemon.ticks)
        team.kay("tick")
        wait_until((team.share / "peers" / "scout" / "heartbeat.json").exists)
    finally:
        daemon.stop()


@pytest.mark.costly
def test_newcomer_sees_an_earlier_removal(team: Team) -> None:
    team.join(team.first)
    team.kay("tick")
    team.kay("member", "revoke", "scout")
    team.join(team.second, team.invite("other"))
    team.check_mail(team.second, "other")
    rows = team.second("member", "list", "--json").json
    assert {row["name"]: row["state"] for row in rows}["scout"] == "revoked"


def test_typing_error_at_any_position_of_a_code_is_a_usage_error(team: Team) -> None:
    for index, character in enumerate(team.code):
        with pytest.raises(UsageError):
            parse_code(team.code[:index] + "gw"[character == "g"] + team.code[index + 1 :])


@pytest.mark.costly
def test_status_lists_an_invitation_until_it_is_used(team: Team) -> None:
    assert team.kay("status", "--json").json["invited"] == ["scout"]
    assert "scout" in team.kay("status").stdout
    team.join(team.first)
    team.kay("tick")
    assert team.kay("status", "--json").json["invited"] == []


@pytest.mark.costly
def test_revoke_reports_a_lost_coordinator(team: Team) -> None:
    team.join(team.first)
    team.join(team.second, team.invite("server", "--squad", "dev"))
    team.kay("tick")
    report = team.kay("member", "revoke", "server", "--json").json
    assert report["squads_without_coordinator"] == ["dev"]
