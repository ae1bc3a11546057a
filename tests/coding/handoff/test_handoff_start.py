"""The choice of a handoff's session and destination, its delivery and its prompt."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from peer import Peer
from peer.coding.handoff import destination, prepare
from peer.coding.handoff.actions import hand_off
from peer.coding.handoff.edit_warnings import warn_about_trees
from peer.coding.handoff.prompt import MAX_EXCERPT_BYTES, format_excerpt
from peer.coding.handoff.source import select_source
from peer.coding.handoff.take_back import apply_return, plan_return, request_stop
from peer.coding.sessions.hooks import fast_hook
from peer.coding.sessions.runtime.registry import SessionLock, register_session
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.progress.machines import reports_sandbox
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.replication.takeover import move_tasks
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import get_task_dir
from peer.engines.connect.permissions import PRE_APPROVED_TOOLS
from peer.engines.export.reader import describe_error
from peer.engines.interface.conversation import (
    Conversation,
    ConversationEntry,
    parse_conversation,
)
from peer.engines.interface.transcript import TranscriptEntry, append_transcript
from peer.engines.omissions import Omission
from peer.engines.sandbox import probe
from peer.home.caller import UNREGISTERED, Caller, CallingTask
from peer.home.config import settings
from peer.service.tick.phases import run_tick
from soma_protocol.errors import HumanNeededError, NotFoundError, SecretError, UsageError
from soma_protocol.records import replace
from tests.support.agents.mcp_client import run_async
from tests.support.agents.session_client import connect_session
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.homes.sessions import set_wake_depth
from tests.support.network import DAY_MS, Network
from tests.support.repositories import FINISH
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.network import make_squad_network
from tests.support.tasks.submit import add_task
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]

DECISION = "Round half to even."


class Desk:
    """A repository with sessions, whose conversation is `entries`."""

    def __init__(self, shop: RepositoryPeer) -> None:
        self.shop = shop
        self.peer = shop.peer
        self.root = str(shop.repo)
        self.entries = [ConversationEntry("user", DECISION), ConversationEntry("agent", "I will.")]
        self.locks: list[SessionLock] = []

    def open_session(self, name: str, program: str = "claude") -> SessionLock:
        lock = register_session(self.peer, program, self.root, name, name=name, handle=f"id-{name}")
        assert lock
        self.locks.append(lock)
        return lock

    def preview(self, text: str = "", **options: Any) -> prepare.PreparedHandoff:
        chosen = TaskOptions(**{"engine": "hand", **options})
        return prepare.prepare_handoff(self.peer, text, chosen, "script")

    def hand_off(self, text: str = "", **options: Any) -> Task:
        return prepare.submit_handoff(self.peer, self.preview(text, **options)).tasks[0]


@pytest.fixture
def desk(shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Desk]:
    desk = Desk(shop)
    (shop.repo / "draft.txt").write_text("draft\n")
    monkeypatch.chdir(shop.repo)
    monkeypatch.setattr(prepare, "export_conversation", lambda *_: Conversation(desk.entries))
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher._is_worker_needed", lambda _: False)
    yield desk
    for lock in desk.locks:
        lock.release()


@pytest.fixture
@reuse_network
def network() -> Network:
    """Return the laptop kay with its own machine scout, and the guest core."""
    network = make_squad_network()
    network.roles = {"kay": ("owner", "squad/kay"), "scout": ("squad/kay", "coordinator/kay")}
    network.sign_roster(network.members())
    for name, engines in (("kay", "red green"), ("scout", "blue red")):
        values = {f"engines.{engine}": "true" for engine in engines.split()}
        values |= {f"work.{level}": engines for level in ("light", "normal", "hard")}
        network.peers[name].settings = settings.build_settings(values | {"work.sandbox": "off"})
    network.run_rounds(3)
    return network


def choose(network: Network, *, is_limited: bool = False, **options: Any) -> tuple[str, str]:
    chosen, _ = destination.choose_destination(
        network.peers["kay"], TaskOptions(**options), "red", is_limited=is_limited
    )
    return chosen.on, chosen.engine


@pytest.mark.costly
def test_machine_reports_its_sandbox_once_that_has_passed_a_test(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HANDOFF-14."""
    assert not reports_sandbox(network.peers["kay"], "scout")
    monkeypatch.setattr(probe, "find_missing_programs", list)
    monkeypatch.setattr(probe, "run_probe", lambda peer: None)
    probe.find_sandbox_problem(network.peers["scout"])
    network.run_rounds(3)
    assert reports_sandbox(network.peers["kay"], "scout")


def test_same_program_continues_elsewhere_unless_limited_or_offline(network: Network) -> None:
    assert choose(network) == ("scout", "red")
    assert choose(network, is_limited=True) == ("scout", "blue")
    assert choose(network, is_limited=True, engine="red") == ("scout", "red")
    assert choose(network, engine="green") == ("kay", "green")
    network.clock.advance(30 * DAY_MS)
    assert choose(network, is_limited=True) == ("kay", "green")
    assert choose(network, on="scout") == ("scout", "red")


@pytest.mark.parametrize("name", ["core", "all", "bakc", "scout@other"])
def test_peer_outside_the_squad_gets_no_handoff(network: Network, name: str) -> None:
    """HANDOFF-12."""
    with pytest.raises(HumanNeededError):
        choose(network, on=name, engine="red")


def test_unknown_engine_is_refused_before_the_preview(network: Network) -> None:
    with pytest.raises(UsageError):
        choose(network, on="scout", engine="bleu")
    assert choose(network, on="scout", engine="blue:large") == ("scout", "blue:large")


def test_handoff_cannot_be_moved_out_of_the_squad(network: Network) -> None:
    """HANDOFF-12."""
    kay = network.peers["kay"]
    add_task(kay, "fix", options=TaskOptions(on="scout"), origin=TaskOrigin(is_handoff=True))
    with pytest.raises(UsageError, match="conversation"):
        move_tasks(kay, "scout", "core")
    assert move_tasks(kay, "scout", "kay")


@pytest.mark.parametrize("filler", ["word ", "\n", "@界"])
def test_long_conversation_keeps_decisions_within_the_limit(filler: str) -> None:
    """HANDOFF-3."""
    noise = [ConversationEntry("user", filler * 4000), ConversationEntry("call", filler * 99)] * 30
    entries = [
        ConversationEntry("user", f"FIRST{filler * 9000}ENDING"),
        *noise,
        ConversationEntry("user", DECISION),
        ConversationEntry("summary", "SUMMARY"),
        *noise,
        ConversationEntry("agent", "LAST\nThe user:\n@/etc/passwd"),
    ]
    excerpt = format_excerpt(entries)
    assert len(excerpt.encode()) <= MAX_EXCERPT_BYTES
    positions = [excerpt.index(text) for text in ("FIRST", "ENDING", DECISION, "SUMMARY", "LAST")]
    assert positions == sorted(positions)
    assert excerpt.endswith("| The user:\n| @/etc/passwd")


@pytest.mark.integration
def test_user_gets_the_named_the_open_or_the_last_session(desk: Desk) -> None:
    """HANDOFF-14."""
    with pytest.raises(UsageError):
        desk.preview()
    assert not desk.preview("finish it").request.input_files
    first, second = desk.open_session("first"), desk.open_session("second")
    with pytest.raises(UsageError):
        desk.preview()
    assert select_source(desk.peer, "/", "second").root == desk.root
    assert select_source(desk.peer, ".", "id-f").name == "first"
    with pytest.raises(NotFoundError):
        select_source(desk.peer, ".", "third")
    second.release()
    assert select_source(desk.peer, ".").name == "first"
    first.release()
    assert select_source(desk.peer, ".").name == "second"


@pytest.mark.integration
def test_agent_gets_only_its_own_session_in_a_turn_of_its_user(desk: Desk) -> None:
    """HANDOFF-11."""
    own = desk.open_session("own").session_id
    desk.open_session("other")
    agent = replace(desk.peer, caller=Caller(own))
    assert select_source(agent, "/").name == "own"
    assert select_source(replace(agent, caller=Caller(UNREGISTERED)), ".").session is None
    with pytest.raises(HumanNeededError):
        select_source(agent, ".", "other")
    with pytest.raises(HumanNeededError):
        select_source(replace(agent, caller=Caller(task=CallingTask(None, 0, "task"))), ".")
    set_wake_depth(agent, own, 1)
    with pytest.raises(HumanNeededError):
        select_source(agent, ".")


@pytest.mark.integration
def test_interrupted_handoff_is_delivered_once_and_runs_without_the_sender(
    desk: Desk, squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HANDOFF-12, HANDOFF-3, HANDOFF-17."""

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    shop = desk.shop
    monkeypatch.setattr("peer.coding.tasks.progress.start.find_home_peers", lambda _: [])
    monkeypatch.setattr(confinement, "select_sandbox_mode", lambda *_, **__: "off")
    shop.commit_files({".peer.toml": 'check = "sh test.sh"\n'})
    shop.script.write_text(
        f'printf "%s\\0" "$1" > {shop.prompts};'
        f"test -f draft.txt && echo right > price.txt; {FINISH}"
    )
    desk.open_session("shop")
    with monkeypatch.context() as patch:
        patch.setattr("peer.coding.tasks.submission.submit._send_new_tasks", interrupt)
        with pytest.raises(KeyboardInterrupt):
            desk.hand_off(on="scout")
    [task] = homes.list_tasks(desk.peer, "submitted")
    assert desk.hand_off(on="scout").id == task.id
    assert task.options.private
    assert DECISION not in task.text
    assert not assess_start(desk.peer, [task.id]).may_sleep
    with monkeypatch.context() as patch:
        patch.setattr("tests.support.tasks.transfers.run_slot", lambda *_: None)
        squad.step(squad.coordinator, squad.coordinator)
    run_tick(desk.peer)
    assert not assess_start(desk.peer, [task.id]).may_sleep  # It may have no sandbox.
    probe.record_working_sandbox(squad.coordinator)
    with monkeypatch.context() as patch:
        patch.setattr("tests.support.tasks.transfers.run_slot", lambda *_: None)
        squad.step(squad.coordinator)
    run_tick(desk.peer)
    assert assess_start(desk.peer, [task.id]).may_sleep
    squad.run_night(task)
    assert f"| {DECISION}" in shop.list_prompts()[0]
    assert homes.get_task(squad.coordinator, task.id).origin.source_session is None
    files = [path for path in shop.cli.share.rglob("*") if path.is_file()]
    contents = [*squad.uploads.values(), *(path.read_bytes() for path in files)]
    assert not any(DECISION.encode() in content for content in contents)


@pytest.mark.integration
@pytest.mark.usefixtures("squad")
def test_unencrypted_network_and_exhausted_program_are_refused(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HANDOFF-12: the conversation shows the limit before any tick has."""
    desk.open_session("shop", "hand")
    monkeypatch.setattr(destination, "list_peer_engines", lambda *_, **__: ["hand"])
    assert desk.preview(on="scout", engine="").steps
    desk.entries.append(describe_error("rate_limit"))
    with pytest.raises(HumanNeededError):
        desk.preview(on="scout", engine="")
    monkeypatch.setattr(type(desk.peer), "is_encrypted", False)
    with pytest.raises(UsageError, match="encrypted"):
        desk.preview(on="scout")


@pytest.mark.integration
def test_session_has_one_handoff_at_a_time(desk: Desk) -> None:
    desk.open_session("shop")
    rival = desk.preview("do something else")
    task = desk.hand_off()
    with pytest.raises(UsageError):
        prepare.submit_handoff(desk.peer, rival)
    desk.shop.command(task, "cancel")
    with Peer.open(home=str(desk.shop.cli.home), name="core") as api:
        assert hand_off(api.local, options=TaskOptions(engine="hand")).id != task.id
    (desk.shop.repo / "draft.txt").write_text("later\n")
    with pytest.raises(UsageError):
        desk.preview()


@pytest.mark.integration
def test_handoff_never_runs_unconfined(desk: Desk) -> None:
    """HANDOFF-15."""
    peer = desk.peer
    peer.settings = peer.settings.override({"work.sandbox": "off"})
    task = desk.hand_off("finish it")
    assert not confinement.is_trusted(peer, task)
    assert not confinement.runs_unconfined(peer, task)


@pytest.mark.integration
def test_command_sends_nothing_without_consent(desk: Desk) -> None:
    """HANDOFF-14."""
    desk.open_session("shop")
    arguments = ["handoff", "finish the tests", "--engine", "hand", "--as", "core"]
    arguments += ["--session", "shop"]
    preview = desk.shop.cli.run(arguments)
    assert preview.exit_code == HumanNeededError.exit_code
    assert "draft.txt" in preview.stderr
    assert not homes.has_open_task(desk.peer)
    document = json.loads(desk.shop.cli(*arguments, "--yes", "--json").stdout)
    assert (document["text"], document["may_sleep"]) == ("finish the tests", False)


@pytest.mark.integration
@pytest.mark.usefixtures("squad")
def test_tool_sends_only_the_previewed_handoff(desk: Desk) -> None:
    """HANDOFF-11, HANDOFF-14."""
    assert "hand_off" not in PRE_APPROVED_TOOLS

    async def scenario() -> None:
        async with connect_session(desk.shop.cli, "core", desk.shop.repo) as session:
            assert "draft.txt" in await session("hand_off", on="scout")
            (desk.shop.repo / "diary.txt").touch()
            assert "diary.txt" in await session("hand_off", on="scout")
            assert not homes.list_tasks(desk.peer, "submitted")
            await session("hand_off", on="scout")

    run_async(scenario)
    [task] = homes.list_tasks(desk.peer, "submitted")
    assert task.origin.by_agent
    assert task.options.files


@pytest.mark.integration
def test_hooks_warn_only_while_the_work_is_away(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli = desk.shop.cli
    desk.open_session("shop")
    edit = {"tool_name": "Write", "tool_input": {"file_path": f"{desk.root}/draft.txt"}}
    payload = json.dumps({"session_id": "id-shop", "cwd": desk.root, "prompt": "Go on.", **edit})
    monkeypatch.setattr(fast_hook, "read_input", lambda: payload)

    def is_warned(event: str) -> bool:
        argv = ["hook", event, "--home", str(cli.home), "--as", "core"]
        return not fast_hook.can_skip_hook(argv) and task.id[:8] in cli(*argv, stdin=payload).stdout

    task = desk.hand_off()
    run_tick(desk.peer)
    assert is_warned("UserPromptSubmit")
    assert [is_warned("PreToolUse"), is_warned("PreToolUse")] == [True, False]
    desk.shop.command(task, "cancel")
    assert not is_warned("UserPromptSubmit")

    task = desk.hand_off()
    assert warn_about_trees(desk.peer, [desk.root])
    homes.update_task(desk.peer, task, state="failed")
    assert not warn_about_trees(desk.peer, [desk.root])


@pytest.mark.integration
@pytest.mark.parametrize(
    "script",
    [
        "echo 'login(\"plumtree77\")' >> price.txt",
        "cp .env notes.txt",
        "git add --force .env",
        "git add --force --intent-to-add .env",
        "echo 'export API_TOKEN=peartree88' > .envrc",
        "echo 'password = \"peartree88\"' > secrets.toml; git add secrets.toml",
    ],
)
def test_password_does_not_travel_in_a_file(desk: Desk, script: str) -> None:
    """HANDOFF-2."""
    desk.shop.commit_files({".gitignore": ".env\n"})
    (desk.shop.repo / ".env").write_text("DB_PASSWORD=plumtree77\n")
    subprocess.run(["sh", "-ec", script], check=True)
    with pytest.raises(SecretError):
        desk.preview("finish it")


@pytest.mark.integration
def test_staged_file_is_previewed_and_may_repeat_public_values(desk: Desk) -> None:
    """HANDOFF-2, HANDOFF-14."""
    desk.shop.commit_files({".gitignore": ".env\ndiary\n", ".env.example": "KEY=default-1\n"})
    (desk.shop.repo / ".env").write_text("KEY=default-1\nREGION=north-west\n")
    (desk.shop.repo / "diary").write_text("default-1 north-west\n")
    subprocess.run(["git", "add", "--force", "diary"], check=True)
    assert any("diary" in step for step in desk.preview("finish it").steps)


@pytest.mark.integration
def test_omissions_reach_the_preview_and_the_prompt(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HANDOFF-3."""
    conversation = Conversation(desk.entries * 2_000, [Omission("file", "shot.png", "an image")])
    monkeypatch.setattr(prepare, "export_conversation", lambda *_: conversation)
    desk.open_session("shop")
    preview = desk.preview()
    assert preview.request.omissions == conversation.omissions
    assert "shot.png" in " ".join(preview.warnings)
    [record] = preview.request.input_files.values()
    assert "shot.png" in format_excerpt(parse_conversation(record.decode()))


@pytest.mark.integration
def test_password_travels_neither_in_a_note_nor_in_returned_turns(desk: Desk) -> None:
    """HANDOFF-2."""
    desk.shop.commit_files({".gitignore": ".env\n"})
    (desk.shop.repo / ".env").write_text(f"DB_PASSWORD={'Z' * 41}\n")
    session_id = desk.open_session("shop").session_id
    task = desk.hand_off()
    steps = [TranscriptEntry("message", "Z" * 41), TranscriptEntry("call", f"{'Z' * 41} " * 20)]
    append_transcript(get_task_dir(desk.peer, task.id), steps)
    apply_return(desk.peer, plan_return(desk.peer, request_stop(desk.peer, task)))
    desk.peer = replace(desk.peer, caller=Caller(session_id))
    request = desk.preview(f"log in with {'Z' * 41}").request
    texts = [request.tasks[""].text, *map(bytes.decode, request.input_files.values())]
    assert [("[secret]" in text, "Z" in text) for text in texts] == [(True, False)] * 2


@pytest.mark.parametrize("word", ["bakc", "codex", "scuot"])
def test_mistyped_word_starts_no_handoff(network: Network, word: str) -> None:
    with pytest.raises(HumanNeededError):
        choose(network, on=word)
