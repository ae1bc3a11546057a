"""Only `peer.trust.policy` decides whom to trust, and all of its table is enforced."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.trust.policy import Action
from tests.support.specification import format_policy_table

POLICY = "trust/policy"
ALLOWED_MODULES = {
    # These relate two members. The view only lists the user's agents.
    r"\.find_machine\(|roster\.have_same_user\(": {"agents/status"},
    r"\.squads\}?\.isdisjoint|isdisjoint\(\w+\.squads\)": {"bus/delivery/pool_heartbeats"},
    # A shared squad is a destination for work and knowledge, and otherwise an input of the policy.
    r"\blist_(common|shared)_squads\(": {
        "trust/governance/squads",
        "trust/members",
        "knowledge/insights/visibility",
        "tasks/lifecycle/methods",
        "tasks/policy/notifiers",
        "tasks/policy/permissions",
        "tasks/policy/provenance",
        "tasks/replication/replica",
        "tasks/replication/standby",
        "tasks/replication/takeover",
        "delegation/tools/team_tools",
    },
    # These add parties that no roster lists, or label and word a decision of the policy.
    r"\bParty\.[A-Z]|\bOWNERS\b": {
        "agents/turns/causes",
        "trust/audiences",
        "forge/polling/context",
        "tasks/learning/lessons",
        "tasks/policy/permissions",
        "tasks/policy/provenance",
        "tasks/policy/user_review",
        "tasks/storage/options",
    },
    # These store a text with its author, or show it only to a person.
    r"\.reveal\(": {
        "home/storage/problems",
        "trust/governance/escalations",
        "interfaces/operations/message/quarantine",
    },
}


@pytest.fixture(scope="module")
def texts(root: Path) -> dict[str, str]:
    """Return the source text of each module except the policy."""
    package = root / "peer"
    names = {path.relative_to(package).with_suffix(""): path for path in package.rglob("*.py")}
    return {
        re.sub("^(coding|extensions)/", "", name.as_posix()): path.read_text(encoding="utf-8")
        for name, path in names.items()
        if name.as_posix() != POLICY
    }


@pytest.mark.parametrize("pattern", ALLOWED_MODULES)
def test_only_the_listed_modules_use_the_inputs_of_the_policy(
    texts: dict[str, str], pattern: str
) -> None:
    users = {name for name, text in texts.items() if re.search(pattern, text)}
    assert not users - ALLOWED_MODULES[pattern], "ask peer.trust.policy instead"


@pytest.mark.extensions("coding")
def test_every_action_is_enforced_somewhere(texts: dict[str, str]) -> None:
    used = {name for text in texts.values() for name in re.findall(r"\bAction\.(\w+)", text)}
    assert not {action.name for action in Action} - used


def test_specification_has_the_table_of_the_policy(root: Path) -> None:
    requirements = (root / "tests/requirements/core.md").read_text(encoding="utf-8")
    assert f"\n\n{format_policy_table()}\n\n" in requirements
