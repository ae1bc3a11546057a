"""`peer agent add` and `remove` on the machine that has the steward's key."""

from __future__ import annotations

import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from peer.agents import hosting
from peer.agents.runner.launcher import TURN_LOCK
from peer.home import lock, marks
from peer.home.storage import state_keys
from peer.interfaces.installation import agents
from peer.platform.processes import is_process_running
from peer.service.scheduling import service
from soma_protocol.errors import SomaError
from tests.support import homes
from tests.support.agent_machines import ADD, Machine, create_laptop
from tests.support.polling import pause, wait_until
from tests.support.scheduler_tools import FakeSchedulerTools


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


def list_files(machine: Machine) -> set[Path]:
    """Return the paths of the machine and its shared folder, apart from those of its own peer."""
    own_folder = machine.get_peer_dir("kay")
    return {path for path in machine.base.rglob("*") if own_folder not in path.parents}


@pytest.mark.costly
def test_added_agent_is_alive_and_takes_a_turn_for_a_message(laptop: Machine) -> None:
    added = laptop.add_agent("research", "--role", "Tracks prices")
    assert (added["admitted"], added["host"]) == (True, "kay")
    assert sorted(os.listdir(laptop.base / "research")) == ["AGENTS.md", "NOTES.md", "agent.toml"]
    [member, _] = laptop("member", "list", "--json").json
    assert (member["name"], member["state"]) == ("research", "alive")
    assert laptop("status", "--json").json["peer"].partition("@")[0] == "kay"
    laptop("send", "research", "What does Birch charge?")
    assert laptop.take_turn("research") == ["What does Birch charge?"]


@pytest.mark.costly
def test_directory_with_files_gets_only_the_definition(laptop: Machine) -> None:
    (laptop.base / "research").mkdir()
    (laptop.base / "research/SOUL.md").write_text("Be curious.")
    laptop.add_agent("research")
    assert sorted(os.listdir(laptop.base / "research")) == ["SOUL.md", "agent.toml"]


@pytest.mark.costly
def test_repeating_changes_only_the_given_options(laptop: Machine) -> None:
    first = laptop.add_agent("research", "--role", "Tracks prices", "--every", "1h")
    second = laptop(*ADD, "research", "--budget", "1.5", "-y", "--json").json
    assert second == first | {"budget_micro_usd": 1_500_000, "created_files": []}
    assert laptop(*ADD, "research", "--json").json == second | {"changed": False}


@pytest.mark.costly
def test_new_runner_ends_an_outage_and_new_schedule_is_recomputed(laptop: Machine) -> None:
    laptop.add_agent("research")
    far_ms = 2**50
    with laptop.open("research") as agent:
        homes.set_value(agent, state_keys.AGENT_RETRY_AT, far_ms)
        laptop(*ADD, "research", "--role", "Reads", "--yes")
        assert homes.get_value(agent, state_keys.AGENT_RETRY_AT) == far_ms
        laptop(*ADD, "research", "--run", "tac", "--every", "0 9 29 2 *", "--yes")
        assert homes.get_value(agent, state_keys.AGENT_RETRY_AT) == 0
    [heartbeat] = laptop("routine", "list", "--as", "research", "--json").json
    assert "-02-" in heartbeat["next_at"]


@pytest.mark.costly
@pytest.mark.posix
def test_refusals_change_nothing(laptop: Machine) -> None:
    """HOSTED-4."""
    laptop("join", str(laptop.share), "--name", "core")
    laptop("member", "admit", "core")
    laptop("member", "invite", "invited")
    laptop(*ADD, "first", "team/first", "--run", "cat", "--yes")
    (laptop.base / "link").symlink_to(laptop.base / "team/first")
    (laptop.base / "agent.py").write_text("raise SystemExit\ndef outer():\n    def turn(): ...\n")
    (laptop.base / "broken.py").write_text("def turn(:\n")
    directories = ["agent.py", "agent.py/below", "team", "team/first", "team/first/below"]
    directories += ["link/below", "home/below", "share/below", ".", "~", "~/.."]
    options = [["--every", every] for every in ("often", "0 0 31 2 *", "")]
    options += [["--budget", budget] for budget in ("0", "-1", "nan", "inf")]
    options += [["--timeout", "5"], ["--role", "two\nlines"]]
    runners = [["--python", name] for name in ("agent.py:turn", "broken.py:turn", "none.py:turn")]
    runners += [["--python", "agent.py"], ["--run", " "]]
    names = ("claude", "all", "turn", "kay", "core", "invited", "Upper")
    before = list_files(laptop)
    for arguments in (
        ["second", "--run", "cat"],
        *(["second", directory, "--run", "cat"] for directory in directories),
        *(["second", "new", "--run", "cat", *option] for option in options),
        *(["second", "new", *runner] for runner in runners),
        *([name, "new", "--run", "cat"] for name in names),
        ["second", "new", "--run", "cat", "--as", "first"],
    ):
        laptop(*ADD, *arguments, "--yes", code=2)
    laptop(*ADD, "second", "new", "--run", "cat", code=6)
    for variable in ({"PEER_AGENT": "first"}, {"PEER_TURN": "turn.json"}):
        laptop(*ADD, "second", "new", "--run", "cat", "--yes", env=variable, code=6)
        laptop("agent", "remove", "first", env=variable, code=6)
    assert list_files(laptop) == before


@pytest.mark.costly
def test_python_function_is_found_without_running_its_file(laptop: Machine) -> None:
    (laptop.base / "agent.py").write_text("raise SystemExit(9)\ndef turn(turn): ...\n")
    added = laptop(*ADD, "echo", "echo", "--python", "agent.py:turn", "--yes", "--json").json
    assert added["function"] == f"{laptop.base / 'agent.py'}:turn"


def test_machine_without_a_network_is_told_to_run_setup(tmp_path: Path) -> None:
    refusal = Machine(tmp_path)(*ADD, "research", "research", "--run", "cat", "--yes", code=3)
    assert "`peer setup`" in refusal.stderr
    assert not os.listdir(tmp_path)


@pytest.mark.costly
@pytest.mark.parametrize(
    "step", ["create_database", "ensure_identity", "register_peer", "admit_peer", "tick_agent"]
)
def test_interrupted_addition_is_completed_by_repeating_it(laptop: Machine, step: str) -> None:
    def interrupt(*arguments: object, **options: object) -> None:
        raise SomaError("killed")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hosting if hasattr(hosting, step) else agents, step, interrupt)
        laptop.add_agent("research", code=1)
    laptop("tick")
    laptop("agent", "list")
    assert laptop.add_agent("research")["admitted"]
    laptop("send", "research", "Hello.")
    assert laptop.take_turn("research") == ["Hello."]


@pytest.mark.costly
def test_removed_agent_keeps_its_directory_and_its_name_starts_afresh(laptop: Machine) -> None:
    """HOSTED-5."""
    laptop.add_agent("research")
    laptop("send", "research", "Handled.")
    assert laptop.take_turn("research") == ["Handled."]
    laptop("send", "research", "Dropped.")
    folder = laptop.get_peer_dir("research")
    removed = laptop("agent", "remove", "research", "--json").json
    assert (removed["dropped_messages"], removed["revoke_command"]) == (1, None)
    assert not folder.exists()
    assert (laptop.base / "research/NOTES.md").exists()
    assert laptop("agent", "list", "--json").json == []
    assert laptop.list_trusted("kay", "research") == []
    laptop("agent", "remove", "research", code=3)
    laptop("agent", "remove", "kay", code=3)

    laptop.add_agent("research")
    laptop("send", "research", "New.")
    assert [*laptop.take_turn("research"), *laptop.take_turn("research")] == ["New."]


@pytest.mark.costly
def test_revoked_agent_returns_with_a_new_key(laptop: Machine) -> None:
    laptop.add_agent("research")
    laptop("member", "revoke", "research")
    laptop(*ADD, "research", "--yes")
    laptop("send", "research", "Hello.")
    assert laptop.take_turn("research") == ["Hello."]


@pytest.mark.costly
def test_commands_for_machines_leave_agents_out(laptop: Machine) -> None:
    """HOSTED-1."""
    laptop.add_agent("aide")
    laptop("squad", "add", "dev", "aide")
    laptop("squad", "coordinator", "dev", "aide", code=2)
    laptop("member", "invite", "guest", "--admitted-by", "aide", code=2)
    laptop("config", "schedule", "5m", "--as", "aide", code=2)
    for selection in ((), ("--as", "aide")):
        laptop("member", "leave", *selection, code=2)


@pytest.mark.costly
def test_agents_follow_their_host_to_another_path_of_the_folder(laptop: Machine) -> None:
    laptop.add_agent("research")
    shutil.move(laptop.share, laptop.base / "mounted")
    laptop("join", "mounted", "--name", "kay")
    laptop("send", "research", "Hello.")
    assert laptop.take_turn("research") == ["Hello."]


@pytest.mark.costly
def test_agents_are_a_demand_for_the_service(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "start_service", lambda home: None)
    folder = str(laptop.get_peer_dir("kay"))
    marks.set_mark(folder, marks.SCHEDULED)
    laptop.add_agent("research")
    assert service.should_service_run(folder)
    laptop("agent", "remove", "research")
    assert not service.should_service_run(folder)


@pytest.mark.integration
@pytest.mark.posix
@pytest.mark.parametrize("command", [("agent", "remove", "slow"), ("uninstall", "--purge", "-y")])
def test_host_gets_the_only_job_and_removal_stops_a_running_turn(
    tmp_path: Path, command: tuple[str, ...]
) -> None:
    tools = FakeSchedulerTools(tmp_path / "tools")
    tools.uninstall("systemctl")
    search_path = os.pathsep.join([tools.environment["PATH"], os.defpath])
    laptop = Machine(tmp_path, tools.environment | {"PATH": search_path, "LOGNAME": "kay"})
    laptop("init", str(laptop.share), "--no-passphrase", "--every", "never")
    script = "echo $$ $PPID > pid.new; mv pid.new pid; exec sleep 600"
    laptop.warm = False  # The turn is found by its command line, which a fork cannot imitate fully.
    laptop(*ADD, "slow", "slow", "--run", script, "--yes")
    assert "tick" not in (tools.crontab or "")
    marks.set_mark(str(laptop.get_peer_dir("kay")), marks.SCHEDULED)  # Its job is lost.
    laptop(*ADD, "slow", "--yes")
    assert laptop("config", "schedule", "--json").json["every"]
    assert "slow" not in (tools.crontab or "")
    laptop("send", "slow", "Wait.")
    laptop("tick")
    wait_until((tmp_path / "slow/pid").exists)
    assert lock.is_held(str(laptop.get_peer_dir("slow")), TURN_LOCK)
    laptop(*command)
    pid, runner_pid = map(int, (tmp_path / "slow/pid").read_text().split())
    wait_until(lambda: not is_process_running(pid))
    wait_until(lambda: not is_process_running(runner_pid))
    assert not list(laptop.home.glob("peers/slow.*"))


@pytest.mark.slow
@pytest.mark.posix
def test_uninstall_stops_the_command_of_a_turn_whose_lock_is_released_late(tmp_path: Path) -> None:
    """A killed process leaves the list of processes before the system releases its locks."""
    tools = FakeSchedulerTools(tmp_path / "tools")
    tools.uninstall("systemctl")
    search_path = os.pathsep.join([tools.environment["PATH"], os.defpath])
    laptop = Machine(tmp_path, tools.environment | {"PATH": search_path, "LOGNAME": "kay"})
    laptop("init", str(laptop.share), "--no-passphrase", "--every", "never")
    script = "echo $$ $PPID > pid.new; mv pid.new pid; exec sleep 600"
    laptop.warm = False
    laptop(*ADD, "slow", "slow", "--run", script, "--yes")
    laptop("send", "slow", "Wait.")
    laptop("tick")
    wait_until((tmp_path / "slow/pid").exists)
    marks.set_mark(str(laptop.get_peer_dir("kay")), marks.SCHEDULED)
    pid, runner_pid = map(int, (tmp_path / "slow/pid").read_text().split())
    folder = str(laptop.get_peer_dir("slow"))
    os.kill(runner_pid, signal.SIGKILL)
    wait_until(lambda: not lock.is_held(folder, TURN_LOCK))
    with ThreadPoolExecutor() as pool, lock.try_acquire(folder, TURN_LOCK):
        removal = pool.submit(laptop, "uninstall", "--purge", "-y")
        pause(4, "the command reaches the turn meanwhile")
    removal.result()
    assert not is_process_running(pid)
