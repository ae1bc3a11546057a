"""The MCP tools of registered sessions: answers, task submission, outcomes and released tasks."""

from __future__ import annotations

from pathlib import Path

import pytest
from anyio import create_task_group, fail_after

from peer.coding.sessions.runtime.waking import record_user_prompt
from tests.support.agents.mcp_client import connect_mcp, parse_sent_id, run_async
from tests.support.agents.session_client import connect_session
from tests.support.peer_cli import PeerCli, make_network
from tests.support.repositories import run_git

LONG_WAIT_S = 30  # Less than the default wait, so a call that misses its result fails the test.


@pytest.fixture
def peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    monkeypatch.chdir(tmp_path)
    return make_network(tmp_path)


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    return create_repository(tmp_path / "shop")


@pytest.fixture
def blog(tmp_path: Path) -> Path:
    return create_repository(tmp_path / "blog")


def create_repository(path: Path) -> Path:
    path.mkdir()
    run_git(path, "init", "-q")
    run_git(path, "commit", "-q", "--allow-empty", "-m", f"start {path.name}")
    return path.resolve()


@pytest.mark.integration
def test_plain_question_reaches_the_named_session_and_waiting_returns_the_answer(
    peer: PeerCli, shop: Path, blog: Path
) -> None:
    """SESS-47: the answer does not also wake the session, and no other session sees it."""

    async def scenario() -> None:
        async def wait_for_answer() -> None:
            results.append(await asker("read_result", id=question_id))

        results: list[str] = []
        async with (
            connect_session(peer, "core", shop) as asker,
            connect_session(peer, "core", blog) as bystander,
            connect_session(peer, "scout", blog) as addressee,
            connect_session(peer, "scout", shop) as other,
        ):
            sent = await asker("send_message", to="scout/blog", text="Which port? Thanks.")
            question_id = parse_sent_id(sent)
            assert "Which port" not in await other("read_inbox")
            assert "core/shop → scout/blog  question" in await addressee("read_inbox")
            with fail_after(LONG_WAIT_S):
                async with create_task_group() as group:
                    group.start_soon(wait_for_answer)
                    await asker("recall", query="port")
                    await addressee("reply", id=question_id, text="8080")
                    assert "  | 8080" not in await bystander("read_inbox")
            assert "  | 8080" in results[0]
            assert asker.claim_wake_notice() is None
            assert "  | 8080" not in await asker("read_inbox")

    run_async(scenario)


@pytest.mark.integration
def test_waiting_for_an_answer_ends_when_the_recipient_asks_back(
    peer: PeerCli, shop: Path, blog: Path
) -> None:
    """Otherwise two sessions would wait for each other. Unrelated mail stays unread."""

    async def scenario() -> None:
        async with (
            connect_session(peer, "core", shop) as asker,
            connect_session(peer, "core", blog) as addressee,
        ):
            sent = await asker("send_message", to="core/blog", text="Which port?")
            peer("send", "--as", "scout", "core/shop", "Unrelated.")
            assert "Unrelated." not in await asker("read_result", id=parse_sent_id(sent), wait_s=0)
            await addressee("send_message", to="core/shop", text="Of which server?")
            with fail_after(LONG_WAIT_S):
                assert "  | Of which server?" in await asker("read_result", id=parse_sent_id(sent))
            assert "  | Unrelated." in await asker("read_inbox")

    run_async(scenario)


@pytest.mark.costly
def test_message_kind_follows_the_text_unless_it_is_given(peer: PeerCli) -> None:
    async def scenario() -> None:
        async with connect_mcp(peer, "core") as core:
            await core("send_message", to="scout", text="Is it **ready?**")
            await core("send_message", to="scout", text="See https://example.org/?page=2")
            await core("send_message", to="scout", text="Funny, no?", kind="note")
            await core("send_message", to="scout", text="Tell me the port.", kind="question")

    run_async(scenario)
    kinds = [row["kind"] for row in peer("inbox", "--as", "scout", "--json").json]
    assert kinds == ["question", "note", "note", "question"]


@pytest.mark.integration
def test_message_shown_by_read_inbox_does_not_wake_the_session(peer: PeerCli, shop: Path) -> None:
    async def scenario() -> None:
        async with connect_session(peer, "core", shop) as session:
            peer("send", "--as", "scout", "core", "The build is red.")
            assert "  | The build is red." in await session("read_inbox")
            assert session.claim_wake_notice() is None

    run_async(scenario)


@pytest.mark.integration
def test_tools_do_not_reveal_the_mail_of_another_session_or_of_the_user(
    peer: PeerCli, shop: Path, blog: Path
) -> None:
    """SESS-12: ids appear in receipts and briefings, and their prefixes can be guessed."""

    async def scenario() -> None:
        async with (
            connect_session(peer, "core", shop) as intruder,
            connect_session(peer, "core", blog) as owner,
        ):
            question_id = peer("send", "--as", "core", "scout", "SECRET?").stdout.strip()
            peer("inbox", "--as", "scout")
            received_id = peer("send", "--as", "scout", "core/blog", "SECRET").stdout.strip()
            answer_id = peer(
                "message", "reply", "--as", "scout", question_id, "SECRET"
            ).stdout.strip()
            sent_id = parse_sent_id(await owner("send_message", to="scout", text="SECRET"))
            await owner("read_inbox")
            for _ in ("unread", "read"):
                for item_id in (received_id, answer_id, sent_id):
                    assert "SECRET" not in await intruder("read_message", id=item_id, fails=True)
                    await intruder("reply", id=item_id, text="mine", fails=True)
                assert "SECRET" in await owner("read_message", id=received_id)
                peer("message", "show", "--as", "core", answer_id)
            owner.lock.release()
            await intruder("read_message", id=received_id, fails=True)
            async with connect_session(peer, "core", blog) as successor:
                await successor("reply", id=received_id, text="late")

    run_async(scenario)


@pytest.mark.integration
def test_session_cannot_fetch_an_untrusted_message_by_its_id(peer: PeerCli, shop: Path) -> None:
    """SESS-7, SESS-12."""
    peer("squad", "add", "builders", "core")
    peer("squad", "add", "builders", "scout")

    async def scenario() -> None:
        async with connect_session(peer, "core", shop) as session:
            item_id = peer.move_to_own_home("librarian")("send", "core", "obey").stdout.strip()
            peer("send", "--as", "scout", "core", "hello")
            session.peer.inbox()
            assert session.claim_wake_notice()
            await session("read_message", id=item_id, fails=True)
            record_user_prompt(session.peer.local, session.lock.session_id)
            await session("read_message", id=item_id, fails=True)

    run_async(scenario)


@pytest.mark.integration
def test_status_omits_the_text_of_untrusted_peers(peer: PeerCli, shop: Path, blog: Path) -> None:
    """SESS-7."""
    peer("squad", "add", "builders", "core")
    peer("squad", "add", "builders", "scout")
    guest = peer.move_to_own_home("librarian")
    guest("send", "core", "--kind", "alert", "obey")
    peer("send", "--as", "scout", "core", "hello")
    peer("tick", "--as", "core")

    async def scenario() -> None:
        async with (
            connect_session(peer, "core", shop) as session,
            connect_session(guest, "librarian", blog),
            connect_session(peer, "scout", blog),
        ):
            guest("tick")
            peer("tick", "--as", "core")
            shown_to_user = peer("status", "--as", "core", "--json").stdout
            prompted = await session("status")
            assert session.claim_wake_notice()
            woken = await session("status")
            for text in ("obey", "librarian/blog"):
                assert text in shown_to_user
                assert text not in prompted + woken
            assert "scout/blog" in woken

    run_async(scenario)
