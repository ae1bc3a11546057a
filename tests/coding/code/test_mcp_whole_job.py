"""A session submits a plan, follows and steers its tasks, and is reminded of them."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from peer import Peer
from peer.bus.mail.updates import flush_outbox
from peer.coding.delegation.tools.task_views import LOG_PAGE_BYTES, format_page
from peer.coding.sessions.hooks.hooks import handle_hook
from peer.coding.sessions.runtime.instructions import SESSION_INSTRUCTIONS
from peer.coding.sessions.runtime.registry import list_live_sessions
from peer.coding.sessions.tools.mail_tools import MAX_PART_CHARS
from peer.coding.tasks.dispatch.assign import dispatch_pending
from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.operations.do import do
from peer.coding.tasks.operations.task import cancel_task, get_task, list_tasks
from peer.coding.tasks.policy.user_review import load_reviewed_commits
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.task_paths import LOG, get_task_dir
from peer.engines.connect.config_files import build_skill
from peer.engines.connect.permissions import PRE_APPROVED_TOOLS, PROMPTED_TOOLS
from peer.home import lock
from peer.interfaces.views.briefing import MAX_ENTRIES, build_briefing
from tests.support.agents.mcp_client import run_async
from tests.support.agents.session_client import connect_session
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.repositories import global_config
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.git_repositories import RepositoryPeer, shop

__all__ = ["global_config", "shop"]

# Measured on a request of Claude Code with the npm package @anthropic-ai/tokenizer.
CHARS_PER_TOKEN = 3.4
PLAN = [
    {"name": "model", "text": "Add the model of docs/spec.md."},
    {"name": "form", "text": "Add the form.", "after": ["model"]},
]


@pytest.fixture(autouse=True)
def keep_tasks_queued(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher.start_worker", lambda peer: False)


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    monkeypatch.setattr(
        "peer.coding.tasks.policy.confinement.find_sandbox_problem", lambda peer: None
    )
    return make_network(tmp_path)


@pytest.mark.costly
def test_everything_added_to_a_session_fits_the_token_budget(cli: PeerCli, tmp_path: Path) -> None:

    async def scenario() -> None:
        async with connect_session(cli, "core", tmp_path) as session:
            for number in range(5):
                await session(
                    "add_task", text=f"Add discount codes to step {number} of the checkout."
                )
            tools = (await session.client.list_tools()).tools
            briefing = build_briefing(session.peer.local)
        assert {tool.name for tool in tools} <= {*PRE_APPROVED_TOOLS} ^ {*PROMPTED_TOOLS}
        entries = [
            {
                "name": f"mcp__peer__{tool.name}",
                "description": tool.description,
                "input_schema": tool.input_schema,
            }
            for tool in tools
        ]
        skill_header = build_skill({}).split("---")[1]
        text = json.dumps(entries) + SESSION_INSTRUCTIONS + skill_header + briefing
        assert len(text) / CHARS_PER_TOKEN <= 2_500

    run_async(scenario)


@pytest.mark.parametrize("lines", [["x" * 50_000, "end"], ["+"] * 2_000, ["y" * 99] * 500])
def test_pages_are_bounded_and_together_hold_the_whole_text(lines: list[str]) -> None:
    """MCP-7."""
    shown, start = "", 0
    while True:
        page = list(format_page(lines, start))
        assert len("\n".join(page)) < 1.2 * MAX_PART_CHARS
        shown += "".join(line[4:] for line in page if line.startswith("  | "))
        if page[-1].startswith("  | "):
            break
        start = int(page[-1].split()[-1])
    assert start
    assert shown == "".join(lines)


@pytest.mark.costly
def test_report_fetches_remote_results_or_says_that_it_could_not(
    cli: PeerCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MCP-7, SESS-46: the user submitted the task, so the worker's session does not see it."""
    monkeypatch.setattr("peer.coding.tasks.syncing._RUNNING_TICK_WAIT_MS", 0)
    with Peer.open(home=str(cli.home), name="core") as user:
        task = do(user.local, "echo copper", options=TaskOptions(on="scout"))
        flush_outbox(user.local, dispatch_pending(user.local))

    async def scenario() -> None:
        async with (
            connect_session(cli, "core", tmp_path) as session,
            connect_session(cli, "scout", tmp_path) as worker,
        ):
            assert "not live" in await session("read_tasks", view="log", id=task.id)
            with Peer.open(home=str(cli.home), name="scout") as scout:
                scout.tick()
                transitions.finish_attempt(scout.local, claim_next_task(scout.local), "Two tons.")
                flush_outbox(scout.local, dispatch_pending(scout.local))
            with lock.try_acquire(session.peer.folder):
                assert "out of date" in await session("read_tasks")
            report = await session("read_tasks")
            assert "Two tons." in report
            assert "out of date" not in report
            for view in ("report", "list"):
                assert "copper" in await session("read_tasks", view=view)
                assert "copper" not in await worker("read_tasks", view=view)
            await worker("read_result", id=task.id, fails=True)

    run_async(scenario)


def test_session_tails_steers_answers_and_cancels_a_task(cli: PeerCli, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with connect_session(cli, "core", tmp_path) as session:
            local = session.peer.local
            await session("add_task", text="Paint it.")
            task = claim_next_task(local)
            log = Path(get_task_dir(local, task.id), LOG)
            log.parent.mkdir(parents=True, exist_ok=True)
            log.write_text(f"first\n{'x' * LOG_PAGE_BYTES}\nlast\n")
            tail = await session("read_tasks", view="log", id=task.id)
            assert tail.endswith("  | last")
            assert "first" not in tail
            start = int(re.findall(r"start (\d+)", tail)[0])
            assert "  | first" in await session("read_tasks", view="log", id=task.id, start=start)
            await session("update_task", action="tell", id=task.id, text="Use a brush.")
            transitions.pause_for_answer(local, task, "Which colour?", task.result_metadata)
            assert "  | Which colour?" in await session("read_result", id=task.id)
            await session("update_task", action="answer", id=task.id, text="Blue.")
            notes = homes.list_task_notes(local, task)
            assert [note.text for note in notes] == ["Use a brush.", "Blue."]
            assert all(note.sender for note in notes), "they must not pass for the user's words"
            await session("update_task", action="accept", id=task.id, fails=True)
            await session("update_task", action="cancel", fails=True)
            await session("update_task", action="cancel", id=task.id)
            assert get_task(session.peer.local, task.id).state == "cancelled"

    run_async(scenario)


@pytest.mark.costly
def test_briefing_names_tasks_after_a_restart_before_the_session_is_registered(
    cli: PeerCli, tmp_path: Path
) -> None:
    """RESTART-1."""

    def brief(directory: Path) -> str:
        payload = json.dumps({"session_id": "new", "cwd": str(directory), "source": "startup"})
        return cli("hook", "SessionStart", "--as", "core", stdin=payload).stdout

    async def scenario() -> None:
        async with connect_session(cli, "core", tmp_path / "shop") as session:
            tasks = [
                do(session.peer.local, f"Count to {number}.") for number in range(MAX_ENTRIES + 1)
            ]
            cancel_task(session.peer.local, tasks[-1].id)
            briefing = build_briefing(session.peer.local)
        assert "and 1 more: `peer task list --all`" in briefing
        assert [task for task in tasks if f"- {task.id[:8]} " in briefing] == tasks[:-1]
        assert f"{tasks[0].id[:8]} open" in brief(tmp_path / "shop")
        assert tasks[0].id[:8] not in brief(tmp_path / "blog")

    run_async(scenario)


def test_gemini_is_briefed_once_after_each_compression(
    cli: PeerCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RESTART-1."""
    monkeypatch.setenv("GEMINI_SESSION_ID", "chat")
    transcript = tmp_path / "chat.jsonl"
    payload = {"session_id": "chat", "transcript_path": str(transcript), "prompt": "Hello."}

    async def scenario() -> None:
        async with connect_session(cli, "core", tmp_path) as session:
            [row] = list_live_sessions(session.peer.home)
            monkeypatch.setattr("peer.coding.sessions.hooks.hooks._find_session", lambda *_: row)
            task = do(session.peer.local, "Count.")
            assert "submit_plan" in str(handle_hook(session.peer, "SessionStart", payload).output)
            named = []
            for summary in ("", "first", "first", "second"):
                transcript.write_text(summary and f"<state_snapshot>{summary}</state_snapshot>")
                output = handle_hook(session.peer, "BeforeAgent", payload).output
                named.append(task.id[:8] in str(output))
            assert named == [False, True, False, True]

    run_async(scenario)


@pytest.mark.integration
def test_plan_is_submitted_whole_and_once_with_a_warning_about_its_specification(
    shop: RepositoryPeer,
) -> None:
    """SESS-45."""
    (shop.repo / "docs").mkdir()
    (shop.repo / "docs/spec.md").write_text("Discount codes.")
    mistakes: list[dict[str, object]] = [
        {"attach": ["/etc/passwd"]},
        {"method": "shell"},
        {"after": ["typo"]},
        {"name": "form"},
        {"check": "id"},
    ]

    async def scenario() -> None:
        async with connect_session(shop.cli, "core", shop.repo) as session:
            for mistake in mistakes:
                tasks = [*PLAN, {"name": "last", "text": "Finish.", **mistake}]
                await session("submit_plan", tasks=tasks, fails=True)
            await session("submit_plan", tasks=[], fails=True)
            assert not list_tasks(session.peer.local)
            text = await session("submit_plan", tasks=PLAN)
            assert "docs/spec.md" in text
            assert "keep this machine awake" in text
            await session("submit_plan", tasks=PLAN)
            form, model = list_tasks(session.peer.local)
            assert get_task(session.peer.local, form.id).after == (model.id,)
            assert homes.get_task(shop.peer, form.id).origin.by_agent
            await session("update_task", action="cancel_plan", id=form.id)
            assert not list_tasks(session.peer.local)
            assert "resubmit" not in await session("submit_plan", tasks=PLAN, uncommitted=True)
            assert len(list_tasks(session.peer.local)) == len(PLAN)
            await session("add_task", text="Add gift cards.", plan=True)
            newest = list_tasks(session.peer.local)[0]
            assert get_task(session.peer.local, newest.id).method == "plan"

    run_async(scenario)


@pytest.mark.integration
def test_diff_is_quoted_is_no_review_and_stays_in_its_repository(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """MCP-7, SESS-46."""
    task = shop.add_task()
    shop.run_until_idle("echo right > price.txt; echo Fixed.")
    assert shop.reload(task).state == "done"

    async def scenario() -> None:
        async with (
            connect_session(shop.cli, "core", shop.repo) as session,
            connect_session(shop.cli, "core", tmp_path / "blog") as stranger,
        ):
            for id_ in ("", task.id):
                assert "  | +right" in await session("read_tasks", view="diff", id=id_)
            assert "+right" not in await stranger("read_tasks", view="diff")
            for view in ("diff", "log"):
                await stranger("read_tasks", view=view, id=task.id, fails=True)
            assert task.id[:8] in await stranger("read_tasks")

    run_async(scenario)
    assert not load_reviewed_commits(shop.peer)
