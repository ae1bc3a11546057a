"""The choice of a task's engine and model, on this machine and on other peers."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import pytest

from peer.coding.tasks.dispatch.engine_offers import list_peer_engines
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import submit
from peer.coding.tasks.views.tasks import summarize_task
from peer.coding.tasks.wire.task_messages import SharedOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.engines.selection.ranking import record_connection
from peer.home.config import settings
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import paths
from peer.service.tick.phases import run_tick
from soma_protocol import wire
from soma_protocol.errors import RuleError
from tests.support.agents.mcp_client import connect_mcp, run_async
from tests.support.agents.stub_programs import install_programs, list_calls, wait_for_task
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.engine_choice import name_engine
from tests.support.tasks.network import (
    dispatch_task,
    get_outcome,
    make_squad_network,
    submit_plan_file,
)
from tests.support.tasks.submit import add_task as add_internal_task
from tests.support.web_client import WebClient


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the directory of the only agent programs on PATH."""
    monkeypatch.setenv("PATH", install_programs(tmp_path / "bin", "claude", "codex"))
    return tmp_path / "bin"


@pytest.fixture
def core(tmp_path: Path, programs: Path) -> PeerCli:
    """Return the command line of core, which shares a squad with scout."""
    cli = make_network(tmp_path)
    cli("squad", "add", "dev", "core", "scout")
    cli.tick_all(2)
    cli.env["PEER_NAME"] = "core"
    return cli


def make_team(**scout_settings: str) -> Network:
    """Return a squad of three peers with the engine `mine`. Scout has the given settings."""
    network = make_squad_network("core", "scout", "librarian")
    values = {name.replace("_", "."): value for name, value in scout_settings.items()}
    network.peers["scout"].settings = settings.build_settings(values)
    network.run_rounds(2)
    return network


def run_selection(peer: LocalPeer) -> list[str]:
    """Finish each ready task in a session of its selected engine, and return those engines."""
    selected = []

    def select(peer: LocalPeer, task: Task) -> AttemptOutcome:
        choice = name_engine(peer, task)
        if choice.error:
            return choice
        engine, _, model = choice.result.partition(" ")
        homes.start_run(peer, task, engine, 1, model)
        selected.append(choice.result)
        return AttemptOutcome(result="done")

    run_slot(peer, 0, select)
    return selected


@pytest.mark.integration
def test_peer_without_a_squad_or_any_task_offers_its_engines(
    tmp_path: Path, programs: Path
) -> None:
    cli = make_network(tmp_path)
    install_programs(programs, "gemini")
    cli("config", "set", "work.sandbox", "off", "--as", "scout")
    cli("agent", "engines", "--as", "scout")
    cli.tick_all(2)
    with open_local_peer(cli, "core") as core:
        assert list_peer_engines(core, "scout") == ["claude", "codex", "gemini"]


@pytest.mark.integration
def test_remote_task_with_engine_and_model_runs_them_and_names_them(
    core: PeerCli, programs: Path
) -> None:
    engines = {row["name"]: row["engines"] for row in core("member", "list", "--json").json}
    assert engines["scout"] == ["claude", "codex"]

    arguments = ("--on", "scout", "--engine", "codex", "--model", "gpt-x", "--json", "count")
    task = wait_for_task(core, core("do", *arguments).json["id"], sync=True)

    assert (task["state"], task["engine"], task["model"]) == ("done", "codex", "gpt-x")
    assert [(row["worker"], row["engine"]) for row in task["attempts"]] == [("scout", "codex")]
    [call] = list_calls(programs / "codex")
    assert "gpt-x" in call["argv"]
    assert list_calls(programs / "claude") == []
    assert "codex on scout" in core("task", "list", "--all").stdout
    assert "codex gpt-x on scout" in core("task", "show", task["id"]).stdout
    assert "codex gpt-x on scout" in core("status", "report").stdout


@pytest.mark.integration
def test_model_without_engine_is_not_passed_on_after_a_failover(
    core: PeerCli, programs: Path
) -> None:
    first = core("do", "--model", "opus", "--wait", "--json", "count").json
    assert (first["engine"], first["model"]) == ("claude", "claude-stub-1")

    (programs / "claude.limit").touch()
    task = wait_for_task(core, core("do", "--model", "opus", "--json", "add").json["id"])

    assert (task["state"], task["engine"]) == ("done", "codex")
    assert all("opus" in call["argv"] for call in list_calls(programs / "claude"))
    assert "--model" not in list_calls(programs / "codex")[0]["argv"]
    assert task["model"] is None


@pytest.mark.integration
def test_on_with_the_name_of_an_engine_suggests_the_engine_option(core: PeerCli) -> None:
    assert "--engine gemini" in core("do", "--on", "gemini", "count", code=3).stderr
    assert "--engine" not in core("do", "--on", "nemo", "count", code=3).stderr


@pytest.mark.integration
def test_peer_connected_for_a_program_prefers_it_until_the_level_is_set(core: PeerCli) -> None:
    core("config", "set", "work.hard", "claude:opus codex")
    core("connect", "codex", "--as", "core", "--every", "never")
    levels = core("agent", "engines", "--json").json["levels"]
    assert (levels["normal"], levels["hard"]) == ("codex", "claude opus")

    core("connect", "codex", "--remove")
    assert core("agent", "engines", "--json").json["levels"]["normal"] == "claude"


@pytest.mark.integration
def test_tool_add_task_accepts_only_engines_in_the_owners_lists(core: PeerCli) -> None:
    """CHOICE-2."""
    core("config", "set", "engines.private", "true")

    async def add_tasks() -> None:
        async with connect_mcp(core, "core") as call:
            await call("add_task", text="count", engine="private", fails=True)
            await call("add_task", text="count", model="--yolo", fails=True)
            await call("add_task", text="count", engine="codex", repo="none")

    run_async(add_tasks)
    [task] = core("task", "list", "--all", "--json").json
    assert wait_for_task(core, task["id"])["engine"] == "codex"


_LOCAL_PROVIDER = {"providers_lab_url": "http://127.0.0.1:9", "providers_lab_model": "small"}


@pytest.mark.costly
@pytest.mark.usefixtures("programs")
@pytest.mark.parametrize(
    ("values", "engine", "model", "expected"),
    [
        ({}, "claude", "claude-next", ["claude claude-next"]),
        ({"work_normal": "codex claude"}, "", "fable", ["claude fable"]),
        ({}, "", "gpt-x", ["codex gpt-x"]),
        ({}, "codex", "paid/model", []),
        ({"work_hard": "claude:sonnet"}, "claude", "opus", []),
        ({"work_normal": "claude:haiku"}, "claude", "", ["claude haiku"]),
        ({"work_normal": "lab", **_LOCAL_PROVIDER}, "lab", "small", ["lab small"]),
        ({"work_normal": "lab", **_LOCAL_PROVIDER}, "lab", "large", []),
    ],
)
def test_worker_runs_a_named_model_only_if_its_owners_lists_permit_it(
    values: dict[str, str], engine: str, model: str, expected: list[str]
) -> None:
    """CHOICE-2."""
    network = make_team(**values)
    task = dispatch_task(network, "count", on="scout", engine=engine, model=model)
    assert run_selection(network.peers["scout"]) == expected
    network.run_rounds(2)
    assert get_outcome(network, task)[0] == ("done" if expected else "failed")


@pytest.mark.costly
@pytest.mark.parametrize("engine", ["api", "private"])
def test_worker_refuses_an_unlisted_engine_from_a_coordinator_that_ignores_its_offer(
    programs: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    """CHOICE-2."""
    network = make_team(api_paid="yes", engines_private="true")
    monkeypatch.setattr(
        "peer.coding.tasks.dispatch.engine_offers.list_peer_engines", lambda *_, **__: [engine]
    )
    task = dispatch_task(network, "count", on="scout", engine=engine)
    assert run_selection(network.peers["scout"]) == []
    network.run_rounds(2)
    assert get_outcome(network, task)[0] == "failed"


@pytest.mark.parametrize("model", ["--yolo", "/etc/passwd", "a/../b", "a b", "a\n", "x" * 129])
def test_model_name_that_is_an_option_or_a_path_is_invalid_on_the_wire(model: str) -> None:
    with pytest.raises(RuleError):
        wire.validate(SharedOptions, json.dumps({"model": model}).encode(), "ITEM-1")


@pytest.mark.integration
@pytest.mark.usefixtures("programs")
def test_squad_task_waits_with_a_reason_until_a_member_offers_its_engine() -> None:
    """TEAM-23."""
    network = make_team()
    task = dispatch_task(network, "count", squad="dev", engine="gemini")
    state, reason = get_outcome(network, task)
    assert state == "open"
    assert "gemini" in reason
    core = network.peers["core"]
    assert summarize_task(core, homes.get_task(core, task.id)).state == "waiting"

    network.peers["scout"].settings = settings.build_settings({"engines.gemini": "true"})
    network.run_rounds(3)
    assert run_selection(network.peers["scout"]) == ["gemini"]


@pytest.mark.integration
@pytest.mark.usefixtures("programs")
def test_moved_task_keeps_its_engine_and_reports_it_through_the_coordinator() -> None:
    network = make_team(engines_rare="true", work_hard="rare")
    core = network.peers["core"]
    task = add_internal_task(core, "count", options=TaskOptions(squad="dev", engine="rare"))
    takeover.move_tasks(core, "core", "librarian")
    network.run_rounds(3)
    assert run_selection(network.peers["scout"]) == ["rare"]
    network.run_rounds(3)
    summary = summarize_task(core, homes.get_task(core, task.id))
    assert (summary.coordinator, summary.worker, summary.engine) == ("librarian", "scout", "rare")


@pytest.mark.integration
def test_member_halted_since_the_last_tick_is_not_assigned_a_task(core: PeerCli) -> None:
    """TEAM-23."""
    core("halt", "scout", env={"PEER_NAME": "kay"})
    task = wait_for_task(core, core("do", "--squad", "dev", "--json", "count").json["id"])
    assert [attempt["worker"] for attempt in task["attempts"]] == ["core"]


@pytest.mark.integration
def test_machine_with_only_opencode_needs_no_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", install_programs(tmp_path / "bin", "opencode"))
    levels = make_network(tmp_path)("agent", "engines", "--as", "core", "--json").json["levels"]
    assert set(levels.values()) == {"opencode"}


def send_to_gemini(
    core: PeerCli, options: TaskOptions, origin: TaskOrigin = USER_ORIGIN
) -> tuple[LocalPeer, Task]:
    """Connect scout for Gemini CLI, send it a task from core, and return scout and its copy."""
    install_programs(core.base / "bin", "gemini")
    sender, scout = (
        open_peer(*paths.list_identities(str(core.home), "peers", name)[0])
        for name in ("core", "scout")
    )
    record_connection(scout, "gemini", is_connected=True)
    task = add_internal_task(sender, "count", options=options, origin=origin)
    sender.home.close()
    run_tick(scout)
    return scout, homes.get_task(scout, task.id)


@pytest.mark.costly
@pytest.mark.parametrize("origin", ["agent", "other home", "user"])
def test_task_of_another_peer_is_refused_an_engine_that_exposes_its_login(
    core: PeerCli, monkeypatch: pytest.MonkeyPatch, origin: str
) -> None:
    """SANDBOX-8."""
    monkeypatch.setenv("PEER_WORK_SANDBOX", "on")
    scout, task = send_to_gemini(
        core, TaskOptions(on="scout"), TaskOrigin(by_agent=origin == "agent")
    )
    if origin == "other home":
        next((core.home / "peers").glob("core.*")).rename(core.base / "moved")
    with closing(scout.home):
        named = task._replace(options=TaskOptions(on="scout", engine="gemini"))
        assert name_engine(scout, named).error
        assert "gemini" not in name_engine(scout, task).result


@pytest.mark.costly
@pytest.mark.usefixtures("programs")
def test_remote_plan_gives_each_task_its_engine_and_model(tmp_path: Path) -> None:
    network = make_team()
    network.peers["core"].folder = str(tmp_path)
    (tmp_path / "plan.toml").write_text(
        'on = "scout"\n'
        '[[task]]\nname = "a"\ntext = "count"\nengine = "codex"\nmodel = "gpt-x"\n'
        '[[task]]\nname = "b"\ntext = "add"\nengine = "claude:haiku"\n'
    )
    submit_plan_file(network.peers["core"], str(tmp_path / "plan.toml"), "")
    network.run_rounds(2)
    assert sorted(run_selection(network.peers["scout"])) == ["claude haiku", "codex gpt-x"]


@pytest.mark.costly
@pytest.mark.usefixtures("programs")
def test_occurrence_of_a_remote_recurring_task_keeps_its_engine_and_model() -> None:
    network = make_team()
    core = network.peers["core"]
    options = TaskOptions(on="scout", engine="codex", model="gpt-x", every="* * * * *")
    add_internal_task(core, "count", options=options)
    network.clock.advance(60_000)
    submit.enqueue_due_tasks(core)
    network.run_rounds(3)
    assert run_selection(network.peers["scout"]) == ["codex gpt-x"]


@pytest.mark.integration
def test_dashboard_submits_a_task_with_engine_and_model_and_shows_them(core: PeerCli) -> None:
    dashboard = WebClient(core, "core").log_in()
    dashboard.post("/do", form="a", text="add", target="peer:scout", engine="codex:gpt-x")
    [task] = core("task", "list", "--all", "--json").json
    assert wait_for_task(core, task["id"], sync=True)["model"] == "gpt-x"
    assert "codex gpt-x" in dashboard.get(f"/tasks/{task['id']}")


@pytest.mark.costly
def test_task_for_this_peer_with_a_missing_engine_is_refused_at_once(core: PeerCli) -> None:
    assert core.run(["do", "--no-repo", "--on", "core", "--engine", "gemini", "x"]).exit_code == 6
    assert core("task", "list", "--all", "--json").json == []
