"""Tests that the commands, output and links in README.md and docs/ are correct."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.home.lock import is_held
from tests.docs import reference
from tests.docs.pages import (
    HIDDEN_COMMAND,
    NOT_RUN_COMMENT,
    ROOT,
    list_pages,
    output_matches,
    parse_blocks,
    parse_steps,
    refresh_output,
)
from tests.docs.runner import run_page

PAGES = [pytest.param(page, id=str(page.relative_to(ROOT))) for page in list_pages()]
# The examples of all other pages run in the slow tier.
ESSENTIAL_PAGES = {ROOT / "README.md", ROOT / "docs/tutorial.md", ROOT / "docs/guides/recovery.md"}
PAGES_WITH_EXAMPLES = [
    pytest.param(
        page,
        id=str(page.relative_to(ROOT)),
        marks=() if page in ESSENTIAL_PAGES else pytest.mark.slow,
    )
    for page in sorted({*list_pages(), *ESSENTIAL_PAGES})
    if parse_steps(page.read_text(encoding="utf-8"))
]
MAX_README_LINES = 200
MAX_MANUAL_WORDS = 65_000
MAX_HIDDEN_COMMAND_CHARS = 80
UPDATE_HINT = "run `make reference` to update the documentation"


def list_anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for the headings of a page."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.integration
@pytest.mark.parametrize("page", PAGES_WITH_EXAMPLES)
def test_documented_output_matches_actual_output(page: Path) -> None:
    problems = run_page(page)
    assert not problems, "\n\n".join([*problems, UPDATE_HINT])


@pytest.mark.integration
def test_detached_process_does_not_outlive_its_page(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    command = f"exec 9>{tmp_path}/held; flock 9; setsid --fork sleep 60 >/dev/null 2>&1"
    page.write_text(f"```console\n$ {command}\n```\n", encoding="utf-8")

    assert run_page(page) == []

    assert (tmp_path / "held").exists()
    assert not is_held(str(tmp_path), "held")


@pytest.mark.parametrize("page", PAGES)
def test_command_examples_in_docs_are_executed_or_state_why_not(page: Path) -> None:
    for block in parse_blocks(page.read_text(encoding="utf-8")):
        location = f"line {block.line_number}"
        if block.info == "sh":
            assert NOT_RUN_COMMENT.fullmatch(block.preceding_line), f"{location}: no reason given"
        if any(line.startswith("$ ") for line in block.lines):
            assert block.info == "console", f"{location}: commands outside a console block"


@pytest.mark.parametrize("page", PAGES)
def test_hidden_setup_commands_in_docs_do_not_exceed_the_maximum_length(page: Path) -> None:
    for command in HIDDEN_COMMAND.findall(page.read_text(encoding="utf-8")):
        assert len(command) <= MAX_HIDDEN_COMMAND_CHARS, f"move to fixtures.sh: {command}"


@pytest.mark.parametrize("page", PAGES)
def test_relative_links_in_docs_resolve(page: Path) -> None:
    links = re.findall(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)", page.read_text(encoding="utf-8"))
    for path, anchor in links:
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), path
        if anchor:
            assert anchor in list_anchors(target)


def test_documentation_index_links_to_every_document() -> None:
    docs = ROOT / "docs"
    index = (docs / "README.md").read_text(encoding="utf-8")
    paths = [page.relative_to(docs) for page in docs.rglob("*.md") if page.name != "README.md"]
    assert [path for path in paths if f"({path})" not in index] == []


def test_readme_does_not_exceed_the_maximum_number_of_lines() -> None:
    assert len((ROOT / "README.md").read_text(encoding="utf-8").splitlines()) <= MAX_README_LINES


def test_manual_does_not_exceed_the_maximum_number_of_words() -> None:
    pages = {*ROOT.glob("*.md"), *list_pages()}
    words = sum(len(page.read_text(encoding="utf-8").split()) for page in pages)
    assert words <= MAX_MANUAL_WORDS, "say fewer things; see CONTRIBUTING.md"


@pytest.mark.integration
@pytest.mark.parametrize("name", reference.render_pages())
def test_generated_reference_documentation_is_up_to_date(name: str) -> None:
    committed = (ROOT / "docs" / "reference" / name).read_text(encoding="utf-8")
    assert committed == reference.render_pages()[name], UPDATE_HINT


@pytest.mark.integration
def test_example_id_in_docs_must_stand_for_the_same_real_id_throughout() -> None:
    id_map: dict[str, str] = {}
    assert output_matches("sent 6mzn53hr to core", "sent k3vab2c7 to core", id_map)
    assert id_map == {"6mzn53hr": "k3vab2c7"}
    assert not output_matches("sent 6mzn53hr to core", "sent w4kvyi7f to core", id_map)


@pytest.mark.integration
def test_docs_output_check_fails_if_words_or_counts_differ() -> None:
    assert not output_matches("sent 6mzn53hr to core", "sent k3vab2c7 to scout", {})
    assert not output_matches("2 received", "3 received", {})


def test_docs_output_check_tolerates_different_timestamps_and_short_ages() -> None:
    assert output_matches("2026-11-21 09:00, 5 s ago", "2027-01-02 10:11, 12 s ago", {})
    assert output_matches("seen 68 s ago  idle", "seen 2 min ago idle", {})
    assert not output_matches("seen 68 s ago", "seen 2 days ago", {})


def test_refreshing_example_output_in_docs_keeps_lines_that_still_match_after_a_changed_one() -> (
    None
):
    documented = ["…", "check: accepted", "commit: …", "merge: accepted"]
    actual = "task\ncheck: ok\ncommit: 1\nmerge: accepted"
    assert refresh_output(documented, actual) == "…\ncheck: ok\ncommit: …\nmerge: accepted"


def test_ellipsis_in_documented_output_matches_any_omitted_text() -> None:
    assert output_matches("…\nb …\n…", "a\nb c\nd", {})
    assert output_matches("…\nb\n…", "b", {})
    assert not output_matches("…\nb\n…", "a\nc", {})
