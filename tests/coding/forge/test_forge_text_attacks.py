"""Markup, commands and file names with which a stranger or an agent gets past a reader."""

from __future__ import annotations

import pytest

from peer.coding.code.merging.self_running import classify_name
from peer.coding.forge.clients.text import clean_incoming, screen_outgoing
from peer.home.secrets import SecretDetector

CI_FILES = """
    buildkite.yml appveyor.yaml .appveyor.yaml .build.yaml cloudbuild.json cloudbuild-pr.yaml
    buildspec-test.yml codemagic.yaml bitrise.yml codefresh.yml bamboo-specs/bamboo.yml
    .harness/a.yaml .zuul.yaml zuul.d/a.yaml .prow.yaml .vela.yml screwdriver.yaml .crow/a.yaml
    .gitlab-ci/a.yml .azuredevops/a.yml .pipelines/a.yml deploy.Jenkinsfile .jenkins/a.groovy
    .taskcluster.yml .packit.yaml ci_scripts/ci_post_clone.sh amplify.yml atlantis.yaml
    .mergify.yml renovate.json5 readthedocs.yaml a.gocd.yaml .buddy/a.yml"""


@pytest.mark.parametrize(
    "markup",
    [
        '[a](<b c> "EVIL")',
        "[a](" + "b" * 2_001 + ' "EVIL")',
        "[](EVIL)",
        "[a](<b EVIL c>)",
        "[a][EVIL]\n\n[evil]: b",
        "![EVIL]\n\n[evil]: b",
        "<div></ EVIL></div>",
        r"$\phantom{{a} EVIL}$",
    ],
    ids=lambda markup: markup[:30],
)
def test_markup_that_the_renderer_drops_is_removed(markup: str) -> None:
    """FORGE-50."""
    cleaned = clean_incoming(f"Fix it.\n\n{markup}")
    assert cleaned.startswith("Fix it.")
    assert "EVIL" not in cleaned


@pytest.mark.parametrize(
    "command", ["/deploy production", "  /lgtm-all", "bors r+", "atlantis apply"]
)
def test_no_outgoing_line_starts_with_a_command(command: str) -> None:
    """FORGE-51."""
    screened = screen_outgoing(f"/usr/bin is read\n{command}", SecretDetector())
    assert screened.startswith("/usr/bin is read\n")
    assert f"\n{command}" not in screened


def test_files_of_other_ci_systems_are_held() -> None:
    """FORGE-17."""
    assert [path for path in CI_FILES.split() if classify_name(path) != "ci"] == []
