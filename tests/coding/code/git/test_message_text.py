"""A commit message has one trailer block, and no phrase that acts unless the user wrote it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.coding.code.git.message_text import Message, compose_message, parse_message
from peer.coding.tasks.git.message_text import MAX_PROPOSAL_BYTES
from peer.coding.tasks.lifecycle.updates import select_worker_metadata
from peer.coding.tasks.wire.task_messages import SharedMetadata

SIGN_OFF = "Signed-off-by: Kay <kay@example.org>"
TOKEN = "ghp_" + "a1" * 18


def compose(proposal: str, text: str = "Raise the price") -> Message:
    return compose_message(proposal, text, is_user_text=True)


@pytest.mark.parametrize(
    "line",
    [
        *(SIGN_OFF, "  reviewed-BY : Kay", "> Co-authored-by: Kay", "Signed\u2010off\u2010by: Kay"),
        *("Peer-Task: a", "\tpeer-task : a", "Peer-\u200bTask: a", "Change-Id: I12"),
        *("Reviewers: Kay, Sam", "Approved: by Kay", "Signed-off-b\u0443: Kay <kay@example.org>"),
        *("From: Kay <kay@example.org>", "/approve", "/lgtm"),
        *("---", "--- a/file", f"# {'-' * 24} >8 {'-' * 24}", "\u202e\x07\x1b[2J\U000e0041"),
        *("[skip ci]", "[CI SKIP]", "[skip [no ci] ci]", "***NO_CI***", "skip-checks: true"),
    ],
)
def test_proposal_loses_a_line_that_acts_for_the_user(line: str) -> None:
    """MORN-20."""
    assert compose(f"Subject\n\n{line}\n\nBody.\n\n{line}") == Message("Subject\n\nBody.")


@pytest.mark.parametrize(
    "proposal",
    [
        "feat(api)!: drop v1\n\n- First\n- Second\n\nBREAKING CHANGE: v1 is gone.\n\nRefs: #3",
        "group-by: fix UTF-8 keys [no-op]\n\nNote: the order is kept.",
        "\u267b\ufe0f Größe ändern\n\n    " + "indented code " * 9 + "end",
    ],
)
def test_honest_proposal_is_unchanged(proposal: str) -> None:
    assert compose(proposal).format() == proposal


@pytest.mark.parametrize(
    "issues", [" #1", ": #123", " a/b#12", " #12, #13", "\n#7", " https://example.org/a/issues/12"]
)
def test_proposal_closes_only_the_issues_that_the_user_closes(issues: str) -> None:
    """MORN-20."""
    message = compose(f"Close #12 [skip ci]\n\nResolves{issues}", "Fix #12 [skip ci]; see #1")
    assert message.format() == f"Close #12 [skip ci]\n\nRefs{issues}"


@pytest.mark.parametrize("separator", ["\n", "\n\n"])
def test_trailers_of_a_task_count_only_if_the_user_wrote_it(separator: str) -> None:
    text = f"Raise the price.{separator}{SIGN_OFF}"
    assert compose("Subject", text) == Message("Subject", (SIGN_OFF,))
    assert compose_message("", text, is_user_text=False) == Message("Raise the price")


def test_fallback_cuts_the_subject_between_words_and_wraps_the_body() -> None:
    subject, blank, *body = compose("", "international " * 900).prose.split("\n")
    assert set(subject.removesuffix("…").split()) == {"international"}
    assert not blank
    assert max(map(len, [subject, *body])) <= 72
    assert 1_000 < len("".join(body)) <= MAX_PROPOSAL_BYTES


def test_secret_is_masked_before_a_text_is_cut_or_joined() -> None:
    """MORN-20."""
    for text in (f"{'x' * 50}={TOKEN}{' y' * 30}", TOKEN.replace("_", "_\u200b")):
        assert "a1a1" not in compose(text).format() + compose("", text).format()


def test_additions_of_a_hook_join_the_trailer_block() -> None:
    text = f"Subject\n\nBug: 1\n{SIGN_OFF}\nPeer-Task: a\n\nSee SHOP-1.\n\n{SIGN_OFF}\nTicket: 2\n"
    expected = Message("Subject\n\nSee SHOP-1.", ("Bug: 1", SIGN_OFF, "Ticket: 2"))
    assert parse_message(text) == expected


def test_worker_reports_its_proposal_with_line_breaks_and_within_the_limit() -> None:
    metadata = SharedMetadata(commit_message="Subject\n\n" + "größer " * 900)
    reported = select_worker_metadata(metadata).commit_message or ""
    assert reported.startswith("Subject\n\ngrößer")
    assert len(reported.encode()) <= MAX_PROPOSAL_BYTES


FRAGMENTS = (
    *("\n", "\n\n", " ", "word " * 14, "Peer-Task", ":", "---", "[skip", "ci]", "fixes", "#1"),
    *(SIGN_OFF, "Refs: #2", "Note: two words", "\u200d", "é", "# ", "diff -u", "An end. "),
)
texts = st.lists(st.sampled_from(FRAGMENTS), max_size=16).map("".join)


@given(texts, texts)
def test_message_of_a_landed_commit_is_unchanged_by_a_second_cleaning(
    proposal: str, text: str
) -> None:
    landed = compose(proposal, text).format("id")
    assert compose(landed, text).format("id") == landed
    assert landed.lower().count("peer-task:") == 1
