"""A user's own machines: their invitation, the default destination, and who is a worker."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.replication.takeover import move_tasks
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.plan_file import read_plan
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import SubmittedTasks, submit_tasks
from peer.coding.tasks.web.task_form import describe_task_form
from peer.home.config import settings
from peer.interfaces.api.peer import Peer
from soma_protocol.errors import HumanNeededError, UsageError
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, Network, send_items
from tests.support.peer_cli import PeerCli
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    forge_assignment,
    forge_submission,
    make_squad_network,
    run_ready_tasks,
    start_task,
)
from tests.support.views import list_briefed


@pytest.fixture
@reuse_network
def network() -> Network:
    """Return the laptop kay with its own machine scout, and the guest core."""
    network = make_squad_network()
    network.roles = {"kay": ("owner", "squad/kay"), "scout": ("squad/kay", "coordinator/kay")}
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


def configure(network: Network, name: str, values: dict[str, str]) -> None:
    network.peers[name].settings = settings.build_settings(
        STUB_ENGINE_SETTINGS | {"work.sandbox": "off"} | values
    )
    network.tick(name)


def submit(
    network: Network,
    name: str = "kay",
    text: str = "fix",
    after: tuple[str, ...] = (),
    **options: Any,
) -> SubmittedTasks:
    peer = network.peers[name]
    request = NewTask(text, options=TaskOptions(**options), after=after)
    return submit_tasks(peer, prepare_tasks(peer, request, "chat"))


@pytest.mark.costly
def test_agent_may_choose_an_engine_that_only_the_other_machine_offers(network: Network) -> None:
    configure(network, "scout", {"engines.special": "true", "work.normal": "special"})
    network.run_rounds(2)
    peer = network.peers["kay"]
    request = NewTask("review", options=TaskOptions(engine="special"))
    assert prepare_tasks(peer, request, "agent").tasks[""].options.is_remote
    configure(network, "scout", {})
    configure(network, "kay", {"engines.special": "true", "work.normal": "claude"})
    with pytest.raises(UsageError):
        prepare_tasks(peer, request, "agent")


def test_briefing_names_own_machines_but_no_guest(network: Network) -> None:
    identity = str(list_briefed(network.peers["kay"], "You are"))
    assert "scout" in identity
    assert "core" not in identity


@pytest.mark.costly
def test_tasks_without_destination_run_on_own_machine_and_never_return(network: Network) -> None:
    for _ in range(4):  # More than scout has slots.
        assert submit(network).warnings == []
    network.run_rounds(2)
    assert run_ready_tasks(network.peers["kay"]) == []
    assert "fix" in run_ready_tasks(network.peers["scout"])


@pytest.mark.parametrize(
    "fields",
    [
        {"on": "kay"},
        {"on": "kay", "no_sandbox": True},
        {"no_sandbox": True},
        {"private": True},
        {"every": "0 7 * * *"},
        {"text": "echo hello"},
        {"engine": "local"},
    ],
)
def test_task_that_needs_this_machine_stays(network: Network, fields: dict[str, Any]) -> None:
    configure(network, "kay", {"engines.local": "true"})
    assert not submit(network, **fields).tasks[0].options.is_remote


def test_subtask_and_successor_of_local_task_stay(network: Network) -> None:
    kay = network.peers["kay"]
    parent = start_task(kay)
    assert not prepare_tasks(kay, NewTask("fix"), "chat", parent=parent).tasks[""].options.is_remote
    assert not submit(network, after=(parent.id,)).tasks[0].options.is_remote


def test_task_stays_until_offline_machine_returns(network: Network) -> None:
    network.tick("scout")  # The laptop reads this heartbeat only a month later.
    network.clock.advance(30 * DAY_MS)
    assert submit(network).warnings == ["running it on this machine: scout is offline"]
    network.tick("scout")
    assert submit(network).tasks[0].coordinator == "scout@lab.eu"


def test_second_machine_coordinates_if_first_is_no_worker(network: Network) -> None:
    network.roles["core"] = ("squad/kay",)
    network.sign_roster(network.members())
    configure(network, "scout", {"work.worker": "no"})
    network.run_rounds()
    assert submit(network).tasks[0].coordinator == "core@lab.eu"


def test_squad_named_after_a_member_is_no_default_destination(network: Network) -> None:
    """SQUAD-8."""
    network.roles["kay"] = ("squad/kay",)
    network.sign_roster(network.members())
    network.run_rounds()
    assert not submit(network).tasks[0].options.is_remote


def test_linked_tasks_of_a_plan_leave_or_stay_together(network: Network, tmp_path: Path) -> None:
    """SQUAD-10."""
    path = tmp_path / "plan.toml"
    path.write_text(
        'task = [{name = "a", text = "a"}, {name = "b", text = "b", after = ["a"], on = "kay"},'
        '{name = "c", text = "c"}, {name = "d", text = "d", after = ["c"], on = "scout"}]'
    )
    kay = network.peers["kay"]
    tasks = submit_tasks(kay, prepare_tasks(kay, read_plan(str(path)), "chat")).tasks
    assert [kay.short_name(task.coordinator) for task in tasks] == ["", "", "scout", "scout"]
    network.clock.advance(30 * DAY_MS)
    assert not submit_tasks(kay, prepare_tasks(kay, read_plan(str(path)), "chat")).is_new


@pytest.mark.costly
def test_first_machine_gets_no_task_until_it_is_a_worker(network: Network) -> None:
    """SQUAD-9."""
    for option in ("on", "reviewer"):
        with pytest.raises(HumanNeededError, match="worker yes"):
            submit(network, "scout", "fix", (), **{option: "kay"})
    for _ in range(4):
        submit(network, "scout", squad="kay")
    with pytest.raises(UsageError, match="worker yes"):
        move_tasks(network.peers["scout"], "scout", "kay")
    network.run_rounds(2)
    assert homes.count_tasks(network.peers["kay"]) == {}
    configure(network, "kay", {"work.worker": "yes"})
    submit(network, "scout", "welcome", on="kay")
    network.run_rounds(2)
    assert "welcome" in run_ready_tasks(network.peers["kay"])


@pytest.mark.parametrize("attack", ["submit", "assign", "invent", "alter", "return"])
def test_hostile_coordinator_runs_nothing_on_first_machine(network: Network, attack: str) -> None:
    kay, scout = network.peers["kay"], network.peers["scout"]
    [task] = submit(network).tasks
    messages: dict[str, Any] = {
        "submit": forge_submission(scout, kay),
        "assign": forge_assignment(scout, kay),
        "invent": forge_assignment(scout, kay, 1, kay.address),
        "alter": forge_assignment(scout, kay, 1, kay.address, id=task.id),
        "return": forge_assignment(scout, kay, 1, kay.address, id=task.id, text=task.text),
    }
    send_items(scout, ["kay"], [messages[attack]])
    network.tick("kay")
    assert run_ready_tasks(kay) == []


def test_accepted_task_does_not_start_after_machine_stops_working(network: Network) -> None:
    submit(network, on="scout")
    network.run_rounds()
    configure(network, "scout", {"work.worker": "no"})
    assert run_ready_tasks(network.peers["scout"]) == []


@pytest.fixture
def laptop(tmp_path: Path) -> PeerCli:
    cli = PeerCli(tmp_path)
    cli("init", "share", "--as", "kay", "--no-passphrase", "--every", "never")
    return cli


@pytest.mark.integration
def test_first_own_machine_coordinates_and_a_guest_is_not_one(laptop: PeerCli) -> None:
    laptop("member", "invite", "lee", "--squad", "kay", code=2)
    invitations = {
        name: laptop("member", "invite", name, "--mine", "--json").json
        for name in ("server", "desktop")
    }
    for name, invitation in invitations.items():
        assert invitation["coordinator"] == "server"
        laptop("join", "share", "--code", invitation["code"], "--every", "never", "--home", name)
    guest = laptop("member", "invite", "spare", "--json").json
    assert guest["mine"] is False
    laptop("join", "share", "--code", guest["code"], "--every", "never", "--home", "spare")
    laptop("squad", "add", "kay", "spare", code=2)
    members = laptop("network", "show", "--json").json["squads"]["kay"]["members"]
    assert members == ["desktop", "kay", "server"]


@pytest.mark.integration
def test_output_for_own_machines_avoids_the_term(laptop: PeerCli) -> None:
    server = PeerCli(laptop.base, {"PEER_HOME": str(laptop.base / "server")})
    results = [laptop("member", "invite", "server", "--mine")]
    code = results[0].stdout.split()[-1]
    results.append(server("join", "share", "--code", code, "--every", "never"))
    for name, value in (STUB_ENGINE_SETTINGS | {"work.sandbox": "off"}).items():
        server("config", "set", name, value)
    laptop("tick")
    server("tick")
    results.append(laptop("do", "Fix the rounding."))
    assert "server will run it" in results[-1].stderr
    task_id = results[-1].stdout.strip()
    commands = (
        "status",
        "task list",
        f"task show {task_id}",
        "member list",
        "status report",
        "network show",
    )
    results += [laptop(*command.split()) for command in commands]
    with closing(Peer.open(home=str(laptop.home))) as peer:
        labels = [label for _, label, _ in describe_task_form(peer.local)["targets"]]
    assert labels == ["Your machines", "This machine", "server"]
    for result in results:
        assert "squad" not in (result.stdout + result.stderr).lower(), result
