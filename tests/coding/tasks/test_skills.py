"""Tests of skills in the Agent Skills format: parsing, selection and reports of broken ones."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.lifecycle.methods import list_automatic_skills
from peer.coding.tasks.operations.do import do
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.views.models import TaskSummary
from peer.engines.skill_format import SkillError, parse_skill
from peer.interfaces.api.peer import Peer
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.tasks.cli import add_script_engine, open_local_peer

BUILTIN_SKILLS = ["fix-bug", "health-check", "outreach", "plan", "post-content", "research"]
BROKEN = '---\ndescription: "never closed\n---\nSort.'
ALIAS_BOMB = "a0: &a0 [x, x]\n" + "".join(
    f"a{level}: &a{level} [*a{level - 1}, *a{level - 1}]\n" for level in range(1, 100)
)


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    """Return a network in which the engine of the default peer, core, echoes its prompt."""
    network = make_network(tmp_path)
    network.env |= {"PEER_NAME": "core", "PEER_WORK_SANDBOX": "off"}
    add_script_engine(network, "parrot", 'printf "%s" "$1"')
    return network


def write_skill(cli: PeerCli, name: str, content: str | bytes) -> Path:
    file = cli.get_peer_dir("core") / "skills" / name / "SKILL.md"
    file.parent.mkdir(parents=True)
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return file


def list_rows(cli: PeerCli) -> dict[str, Any]:
    return {row["name"]: row for row in cli("agent", "engines", "--json").json["skills"]}


def run_for_scout(cli: PeerCli, method: str) -> TaskSummary:
    """Run a task that scout submits to core, and return it once scout sees its end."""
    cli("squad", "add", "dev", "core", "scout", "--as", "kay")
    cli.tick_all()
    with Peer.open(home=str(cli.home), name="scout") as scout:
        task = do(scout.local, "Sort the invoices.", method=method, options=TaskOptions(on="core"))

        def is_finished() -> bool:
            cli("tick")
            scout.tick()
            return get_task(scout.local, task.id).state in ("done", "failed")

        wait_until(is_finished)
        return get_task(scout.local, task.id)


@pytest.mark.parametrize(
    ("text", "description"),
    [
        ("---\ndescription: >-\n  By\n  month.\n---\nSort.", "By month."),
        ("---\ndescription: |\n  By\n  ---\n  month.\n---\nSort.", "By --- month."),
        ("\ufeff---\r\ndescription: 'By month.'\r\n--- \r\nSort.\r\n", "By month."),
        ("---\ndescription: Use when: asked\n  or told\n---\nSort.", "Use when: asked or told"),
        ("---\ndescription: By month.\nargument-hint: [a] [b]\n---\nSort.", "By month."),
        ("---\ndescription: no\nmetadata: {version: 1.0}\n---\nSort.", "no"),
        ('---\ndescription: "\\ud83d\\ude00 \\ud800\\e"\n---\nSort.', "\U0001f600 \ufffd"),
        ("---\ndescription: !!python/object/apply:os.abort []\n---\nSort.", "Sort."),
        pytest.param(f"---\n{ALIAS_BOMB}description: *a99\n---\nSort.", "Sort.", id="bomb"),
        (
            "---\ndescription:\n  By month.\n  Use when: asked\n---\nSort.",
            "By month. Use when: asked",
        ),
        ('---\ndescription: "By" month.\n---\nSort.', '"By" month.'),
        ("---\ndescription:\t>-\n\tBy\n\tmonth.\n---\nSort.", "By month."),
        ("---\n---\nSort.", "Sort."),
        ("Sort.", "Sort."),
    ],
)
def test_skill_that_agent_programs_accept_is_parsed(text: str, description: str) -> None:
    document = parse_skill(text)
    assert (document.description, document.body) == (description, "Sort.")


@pytest.mark.parametrize(
    "text",
    [
        "",
        BROKEN,
        "---\ndescription: [never closed\n---\nSort.",
        "---\nname: sort\nSort.",
        "---\n- name\n---\nSort.",
        '---\ndescription: "\\UFFFFFFFF"\n---\nSort.',
        pytest.param(f"---\nname:\n  {'- ' * 5_000}x\n---\nSort.", id="deep"),
        pytest.param(f"---\nlicense: {'x' * 17_000}\n---\nSort.", id="long"),
    ],
)
def test_malformed_skill_raises_skill_error(text: str) -> None:
    with pytest.raises(SkillError):
        parse_skill(text)


@pytest.mark.integration
def test_builtin_skills_follow_the_specification_and_run_in_a_new_home(cli: PeerCli) -> None:
    assert "independent sources" in cli("do", "--wait", "--method", "research", "valves").stdout
    rows = list_rows(cli)
    assert list(rows) == BUILTIN_SKILLS
    assert not any(row["problem"] for row in rows.values())


@pytest.mark.integration
def test_broken_skill_is_reported_everywhere_and_not_replaced(cli: PeerCli) -> None:
    file = str(write_skill(cli, "research", BROKEN))
    assert file in cli("do", "--method", "research", "valves", code=2).stderr
    assert list_rows(cli)["research"]["file"] == file
    for command in ("agent engines", "status", "status attention"):
        assert file in cli.run([*command.split(), "--json"]).stdout, command


@pytest.mark.integration
def test_broken_skill_fails_a_remote_task_without_revealing_its_path(cli: PeerCli) -> None:
    write_skill(cli, "research", BROKEN)
    task = run_for_scout(cli, "research")
    assert task.state == "failed"
    assert "YAML" in (task.reason or "")
    assert str(cli.home) not in (task.reason or "")


@pytest.mark.integration
def test_every_unusable_entry_is_listed_with_a_remedy(cli: PeerCli) -> None:
    folder = write_skill(cli, "binary", b"\x89PNG\r\n\x1a\n\0\0").parents[1]
    for name, content in {"Two Words": "Sort.", "shell": "Sort.", "huge": "x" * 200_000}.items():
        write_skill(cli, name, content)
    write_skill(cli, "a" * 64, "Sort.")
    (folder / "loose.md").write_text("Sort.")
    (folder / "dangling").symlink_to("missing")
    (folder / "pipe").mkdir()
    os.mkfifo(folder / "pipe/SKILL.md")
    broken = {name for name, row in list_rows(cli).items() if row["problem"] and row["remedy"]}
    assert broken == {"binary", "Two Words", "shell", "huge", "loose", "dangling", "pipe"}


def test_manual_skill_is_not_offered_to_agents(cli: PeerCli) -> None:
    write_skill(cli, "sort", "Sort.")
    write_skill(cli, "launch", "---\ndisable-model-invocation: true\n---\nLaunch rockets.")
    with open_local_peer(cli, "core") as core:
        names = {skill.name for skill in list_automatic_skills(core)}
    assert names & {"sort", "launch"} == {"sort"}


@pytest.mark.integration
def test_own_task_gets_bundled_files_but_no_front_matter(cli: PeerCli) -> None:
    file = write_skill(cli, "sort", "---\nallowed-tools: Bash(*)\n---\n${CLAUDE_SKILL_DIR}/run.sh")
    file.with_name("run.sh").write_text("sort")
    prompt = cli("do", "--wait", "--json", "--method", "sort", "invoices").json["result"]
    [script] = [line for line in prompt.splitlines() if line.endswith("/run.sh")]
    assert Path(script).read_text() == "sort"
    assert "Bash(*)" not in prompt


@pytest.mark.integration
@pytest.mark.parametrize("is_shared", [False, True])
def test_remote_task_gets_bundled_files_only_if_shared(cli: PeerCli, *, is_shared: bool) -> None:
    file = write_skill(cli, "sort", f"---\nmetadata:\n  peer-share-files: {is_shared}\n---\nSort.")
    file.with_name("run.sh").write_text("sort")
    file.with_name(".env").write_text("private")
    task = run_for_scout(cli, "sort")
    copies = (cli.get_peer_dir("core") / "tasks" / task.id / "inputs/skill").glob("*")
    assert {copy.name for copy in copies} == ({"SKILL.md", "run.sh"} if is_shared else set())


def test_steward_cannot_approve_a_broken_skill(cli: PeerCli) -> None:
    cli("squad", "add", "dev", "core", "--as", "kay")
    file = write_skill(cli, "sort", BROKEN)
    cli("squad", "skill", "add", "dev", str(file), "--as", "kay", code=2)


@pytest.mark.integration
def test_idle_tick_and_send_do_not_import_yaml(cli: PeerCli) -> None:
    write_skill(cli, "sort", "---\nname: sort\n---\nSort.")
    cli.warm = False
    for command in (["tick"], ["send", "scout", "hello"]):
        assert "yaml" not in cli(*command, env={"PYTHONPROFILEIMPORTTIME": "1"}).stderr
