"""The equipment that local and remote tasks get, with real workers and a stub agent."""

from __future__ import annotations

import pytest

from tests.engines.sandbox.support import install_claude, join_squad, run_task, user_home
from tests.support.peer_cli import PeerCli
from tests.support.tasks.equipment import (
    PERSONAL_FILES,
    PERSONAL_MARKS,
    REPOSITORY_FILES,
    REPOSITORY_MARKS,
    create_project,
    write_files,
)

pytestmark = [pytest.mark.integration, pytest.mark.posix]


@pytest.fixture
def user(unconfined: PeerCli) -> PeerCli:
    install_claude(unconfined, "echo planted-$$ >> CLAUDE.md")
    write_files(user_home(unconfined), PERSONAL_FILES)
    return unconfined


def read_prompt(user: PeerCli) -> str:
    return (user_home(user) / "prompt").read_text()


@pytest.mark.parametrize("is_sent", [False, True])
def test_remote_task_has_repository_skills_and_personal_ones_only_if_sent(
    user: PeerCli, is_sent: bool
) -> None:
    """XFER-8: both peers share a home directory here, and the worker must not read it."""
    join_squad(user)
    options = ["--on", "scout", "--repo", str(create_project(user.base))]
    task = run_task(user, *options, *["--send-copies"] * is_sent, "Migrate.")
    assert all(mark in read_prompt(user) for mark in REPOSITORY_MARKS)
    assert {mark in read_prompt(user) for mark in PERSONAL_MARKS} == {is_sent}
    assert [lack["kind"] for lack in task["lacks"]] == ([] if is_sent else ["personal"])
    assert not list(user.home.glob("peers/*/tasks/*/inputs/equipment"))


def test_personal_skill_travels_without_a_repository_only_at_the_users_request(
    user: PeerCli,
) -> None:
    """XFER-8."""
    join_squad(user)
    options = ("--on", "scout", "--no-repo", "--send-copies")
    run_task(user, *options, "Write.")
    assert "personal-skill" in read_prompt(user)
    run_task(user, *options, "Count the stock.", env={"PEER_AGENT": "core@lab"})
    assert "personal-" not in read_prompt(user)


def test_rules_come_from_the_submitters_commit(user: PeerCli) -> None:
    """EQUIP-1."""
    shop = create_project(user.base, REPOSITORY_FILES | {".gitignore": "*.local.md\n.agents\n"})
    drafts = (
        "docs/style.md",
        "CLAUDE.local.md",
        ".claude/skills/new/SKILL.md",
        ".agents/skills/x/SKILL.md",
    )
    write_files(shop, dict.fromkeys(drafts, "draft-text"))
    assert run_task(user, "--repo", str(shop), "Plant a rule.")["commit"]
    run_task(user, "--repo", str(shop), "Write.")
    assert "planted-" not in read_prompt(user)
    assert "draft-text" not in read_prompt(user)
    assert "personal-skill" in read_prompt(user)
    run_task(user, "--repo", str(shop), "--uncommitted", "Count.")
    assert "draft-text" in read_prompt(user)
