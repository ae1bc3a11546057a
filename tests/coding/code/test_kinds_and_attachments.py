"""A task states its kind, and the files that it only reads do not affect its result's form."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.policy import confinement
from peer.coding.tasks.worker.attempt import format_attempt_id
from tests.support.agents.mcp_client import connect_mcp, run_async
from tests.support.agents.session_client import connect_session
from tests.support.harness import in_process
from tests.support.repositories import finish_with_output, run_git
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad
from tests.support.web_client import WebClient, make_dashboard_network

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]

CHECK = {".peer.toml": 'check = "test -s price.txt"\n'}
IMPLEMENT = "cp ../inputs/files/spec.md price.txt; echo ok"
PLAN = """
engine = "hand"
check = "sh test.sh"
task = [
    {name = "audit", text = "AUDIT it.", kind = "report"},
    {name = "price", text = "Implement spec.md.", after = ["audit"]},
]
"""


@pytest.fixture(autouse=True)
def _environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher.start_worker", lambda peer: False)
    for role in ("AUTHOR", "COMMITTER"):
        monkeypatch.setenv(f"GIT_{role}_NAME", "Kay")
        monkeypatch.setenv(f"GIT_{role}_EMAIL", "kay@example.org")


def run(shop: RepositoryPeer, *arguments: str | Path) -> Any:
    """Return the JSON of a command, which runs in this process so that it starts no worker."""
    words = [*map(str, arguments), "--as", "core", "--json"]
    code, output, errors = in_process.run_command(words, b"", shop.cli.environment, shop.cli.base)
    assert code == 0, errors
    return json.loads(output)


def call_tool(shop: RepositoryPeer, name: str, **arguments: Any) -> None:
    async def scenario() -> None:
        async with connect_session(shop.cli, "core", shop.repo) as session:
            await session(name, **arguments)

    run_async(scenario)


def assert_merge_commits_the_price(shop: RepositoryPeer) -> None:
    before = run_git(shop.repo, "rev-parse", "HEAD")
    run(shop, "task", "merge")
    assert run_git(shop.repo, "diff", "--name-only", before, "HEAD") == "price.txt"
    assert run_git(shop.repo, "show", "HEAD:price.txt") == "right"
    assert run_git(shop.repo, "status", "--porcelain") == "?? spec.md"


@pytest.mark.parametrize(
    ("kind", "text"),
    [("report", "Check it for bugs and missing tests."), ("change", "Review my change.")],
)
def test_kind_and_not_wording_decides_whether_no_change_needs_acceptance(
    shop: RepositoryPeer, kind: str, text: str
) -> None:
    """KIND-1."""
    shop.commit_files(CHECK)
    (shop.repo / "price.txt").write_text("draft\n")
    run(shop, "do", text, "--kind", kind, "--uncommitted", "--engine", "hand", "--repo", shop.repo)
    shop.run_until_idle(finish_with_output("cat price.txt"))
    [task] = run(shop, "task", "list", "--all")
    assert (task["state"], task["result"].strip()) == ("done", "draft")
    assert task["needs_acceptance"] == (kind == "change")


def test_report_on_another_machine_names_its_discarded_changes(squad: RemoteSquad) -> None:
    """KIND-1."""
    squad.shop.commit_files(CHECK)
    report = squad.submit("echo x > scratch.txt; echo Fine.", kind="report")
    squad.run_night(report)
    task = run(squad.shop, "task", "show", report.id)
    assert (task["state"], task["commit"], task["needs_acceptance"]) == ("done", None, False)
    assert "scratch.txt" in task["result"]


def test_report_that_was_cut_off_waits_for_the_user_and_then_continues(
    shop: RepositoryPeer,
) -> None:
    report = shop.add_task(kind="report")
    shop.run_until_idle("""echo '{"result": "First", "finish_reason": "length"}'""")
    assert run(shop, "task", "show", report.id)["state"] == "needs_input"
    run(shop, "task", "answer", report.id, "Go on.")
    shop.run_until_idle("echo Fine.")
    assert run(shop, "task", "show", report.id)["state"] == "done"


@pytest.mark.parametrize("option", ["--check=true", "--method=plan", "--pr"])
def test_report_refuses_the_options_of_a_change(shop: RepositoryPeer, option: str) -> None:
    """KIND-1."""
    options = ("--kind=report", "--engine=hand", "--as=core", option)
    shop.cli("do", "Audit it.", "--repo", str(shop.repo), *options, code=2)


def test_night_from_an_untracked_specification_arrives_as_commits(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(confinement, "select_sandbox_mode", lambda *_, **__: "off")
    shop.commit_files(CHECK)
    shop.cli("config", "set", "work.normal", "hand", "--as", "core")
    (shop.repo / "spec.md").write_text("right\n")
    tasks = [{"name": "price", "text": "Implement spec.md.", "engine": "hand"}]
    call_tool(shop, "submit_plan", tasks=tasks, attach="spec.md")
    shop.run_until_idle(IMPLEMENT)
    assert_merge_commits_the_price(shop)


def test_plan_file_mixes_kinds_and_is_new_once_its_attachment_changes(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """KIND-1."""
    plan, specification = tmp_path / "plan.toml", shop.repo / "spec.md"
    plan.write_text(PLAN)

    def submit(content: str) -> str:
        specification.write_text(content)
        added = run(shop, "do", "--plan", plan, "--attach", specification, "--repo", shop.repo)
        return str(added["tasks"][0]["id"])

    first = submit("draft\n")
    assert submit("draft\n") == first
    run(shop, "task", "cancel", first, "--plan")
    assert submit("right\n") != first
    shop.run_until_idle(f'case "$1" in AUDIT*) touch scratch; echo ok;; *) {IMPLEMENT};; esac')
    assert_merge_commits_the_price(shop)


def test_session_attaches_only_files_that_git_would_commit(shop: RepositoryPeer) -> None:
    """ATTACH-2."""
    shop.commit_files({".gitattributes": "vault filter=crypt\n"})
    private = ["../outside", "debug.log", ".env", "vault"]
    for name in private:
        (shop.repo / name).write_text("private")
    (shop.repo / "link").symlink_to("../outside")
    (shop.repo / "token").write_text("ghp_" + "a1B2" * 9)
    for name in (
        *private,
        "link",
        "token",
        ".git/config",
        "missing",
        "./vault",
        "vault/.",
        str(shop.repo / "vault"),
    ):
        call_tool(shop, "add_task", text="Read it.", attach=name, fails=True)
    call_tool(shop, "add_task", text="Read it.", attach="test.sh", repo="none", fails=True)
    call_tool(shop, "add_task", text="Read it.", attach=str(shop.repo / "test.sh"), kind="report")
    [task] = run(shop, "task", "list", "--all")
    options = run(shop, "task", "show", task["id"])["options"]
    assert (options["kind"], options["files"]) == ("report", ["test.sh"])


def test_task_attaches_only_files_of_its_directory_to_a_subtask(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ATTACH-2."""
    shop.add_task(repo="")
    parent = claim_next_task(shop.peer)
    directory = shop.get_task_dir(parent) / "work"
    directory.mkdir(parents=True)
    (directory / "notes.md").write_text("Notes")

    async def scenario() -> None:
        async with connect_mcp(shop.cli, "core") as agent:
            await agent("add_task", text="Read it.", attach=str(shop.repo / "test.sh"), fails=True)
            await agent("add_task", text="Read it.", attach="notes.md")

    with monkeypatch.context() as patch:
        patch.setenv("PEER_TASK", format_attempt_id(shop.peer, parent))
        run_async(scenario)
    [subtask] = [task for task in run(shop, "task", "list") if task["id"] != parent.id]
    assert run(shop, "task", "show", subtask["id"])["options"]["files"] == ["notes.md"]


def test_dashboard_schedules_a_report_with_a_file_of_its_repository(
    shop: RepositoryPeer, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """ATTACH-2."""
    cli = make_dashboard_network(tmp_path_factory.mktemp("dashboard"))
    cli("config", "set", "engines.stub", "true", "--as", "kay")
    kay = WebClient(cli).log_in()
    form = {"text": "Audit it.", "engine": "stub", "repo": str(shop.repo), "every": "0 7 1 1 *"}
    kay.post("/do", 400, form="1", kind="essay", **form)
    kay.post("/do", 400, form="2", attach=".git/config", **form)
    kay.post("/do", 303, form="3", kind="report", attach="test.sh\r\n", **form)
    [task] = cli("task", "list", "--as", "kay", "--all", "--json").json
    options = cli("task", "show", task["id"], "--as", "kay", "--json").json["options"]
    assert (options["kind"], options["files"]) == ("report", ["test.sh"])
