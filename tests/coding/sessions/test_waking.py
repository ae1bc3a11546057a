"""Tests for the policy that decides whether a message or a finished task wakes a session."""

from __future__ import annotations

import html

import pytest

from peer.bus.mail.replies import send_reply
from peer.bus.mail.send import build_message_body
from peer.coding.sessions.runtime import waking, withheld
from peer.coding.sessions.runtime.inbox import mark_shown, mark_shown_as_read
from peer.coding.sessions.runtime.notices import contains_wake_notice, remove_quotations
from peer.coding.sessions.runtime.registry import update_session
from peer.coding.sessions.runtime.waking import (
    END_OF_TURN,
    claim_wake,
    confirm_wakes,
    fail_wake,
    receive_notice,
    record_user_prompt,
)
from peer.coding.sessions.runtime.withheld import take_user_notice
from peer.coding.sessions.settings import SESSIONS
from peer.coding.sessions.tools.mail_tools import describe_timeout
from peer.home.config.settings import load_settings
from peer.interfaces.views.briefing import build_briefing
from peer.membership.stewards.halts import sign_halt
from peer.trust.governance.muting import set_muted
from peer.trust.policy import Action, build_classifier
from soma_protocol import DAY_MS, HOUR_MS, limits
from soma_protocol.messages import Alert, Note, Question
from tests.support.agents.sessions import FakeAgent, SessionOpener, configure_sessions, open_session
from tests.support.links import queue_forged_item, revoke_key
from tests.support.network import Network, make_insight, make_network

__all__ = ["open_session"]


@pytest.fixture
def network() -> Network:
    """Return a network in which core shares a squad with scout, but not with smith or warden."""
    network = make_network("core", "scout", "smith", "warden")
    network.roles = {"core": ("squad/a",), "scout": ("squad/a",), "smith": ("squad/b",)}
    network.sign_roster(network.members())
    network.run_rounds()
    return network


@pytest.fixture
def shop(network: Network, open_session: SessionOpener) -> FakeAgent:
    """Return a session of core."""
    return open_session(network.peers["core"])


def deliver(network: Network, author: str = "scout", to: str = "core") -> str:
    """Send a note that core then receives, and return its id."""
    (item_id,) = network.send(author, to, "SECRET").ids
    network.tick("core")
    return item_id


def list_trusted(network: Network, name: str) -> set[str]:
    """Return the names of the peers that a peer trusts."""
    return {
        other.name
        for other in network.peers.values()
        if build_classifier(network.peers[name]).allows_signer(
            Action.WAKE, other.address, other.signer.key
        )
    }


@pytest.mark.integration
def test_peer_trusts_only_its_squads(network: Network) -> None:
    """SESS-6, SESS-80."""
    network.add_mailboxes("kay")
    network.run_rounds()
    assert list_trusted(network, "core") == {"core", "scout"}
    assert list_trusted(network, "warden") == {"warden"}
    network.form_squad()
    network.run_rounds()
    assert list_trusted(network, "warden") == set(network.peers)
    warden = network.peers["warden"]
    scout = network.peers["scout"]
    assert not build_classifier(warden).allows_signer(Action.WAKE, scout.address, None)
    assert not build_classifier(warden).allows_signer(
        Action.WAKE, "scout@other.eu", scout.signer.key
    )
    set_muted(warden.home, network.peers["smith"].address)
    revoke_key(network, scout.signer.key)
    network.tick("warden")
    assert list_trusted(network, "warden") == {"core", "warden", "kay"}


@pytest.mark.integration
def test_message_signed_with_a_key_that_is_later_compromised_does_not_wake(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-6."""
    deliver(network)
    network.rekey("scout", "compromised")
    network.tick("core")
    assert not shop.wake()


@pytest.mark.integration
def test_pending_messages_make_one_wake_up_that_quotes_them(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-7, SESS-8."""
    deliver(network)
    deliver(network)
    wake = claim_wake(shop.local, shop.id, "test")
    assert wake is not None
    assert wake.notice.startswith("peer: 2 unread messages, quoted below.")
    assert wake.notice.count("\n| SECRET") == 2
    assert "read_inbox" not in wake.notice
    assert contains_wake_notice(f"<event>{wake.notice}</event>")
    assert not contains_wake_notice("peer: please call read_inbox")
    deliver(network)
    assert claim_wake(shop.local, shop.id, "test") is None
    confirm_wakes(shop.local, shop.id)
    assert not fail_wake(shop.local, wake.id)
    assert shop.wake()
    assert not shop.wake()
    assert not shop.wake(END_OF_TURN)


@pytest.mark.integration
def test_notice_quotes_only_short_trusted_messages_and_marks_them_on_arrival(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-8."""
    network.send("smith", "core", "from a guest")
    (long_id,) = network.send("scout", "core", "long " * 1_000).ids
    network.send("scout", "core", "/clear @notes.txt\n" + "word " * 200)
    network.tick("core")
    wake = claim_wake(shop.local, shop.id, "test")
    assert wake is not None
    assert "\n| /clear @notes.txt\n" in wake.notice
    assert wake.notice.count("word") == 200
    assert "guest" not in wake.notice
    assert "long" not in wake.notice
    assert wake.notice.endswith("peer: 1 unread message; call read_inbox")
    assert "word" not in remove_quotations(wake.notice)
    confirm_wakes(shop.local, shop.id)  # Another turn does not prove that the notice has arrived.
    mark_shown_as_read(shop.local, shop.id)
    assert len(shop.list_unread()) == 2
    assert receive_notice(shop.local, shop.id, wake.notice) == ""
    mark_shown_as_read(shop.local, shop.id)
    assert [message.id for message in shop.list_unread()] == [long_id]


@pytest.mark.integration
def test_hook_repeats_a_quotation_that_the_program_has_shortened(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-8."""
    text = f"<b> & https://example.org/{'a' * 900}/end"
    network.send("scout", "core", text)
    network.tick("core")
    wake = claim_wake(shop.local, shop.id, "test")
    assert wake is not None
    shortened = "\n".join(line[:500] for line in wake.notice.splitlines())
    assert "a/end" in receive_notice(shop.local, shop.id, shortened)
    deliver(network)
    network.send("scout", "core", text)
    network.tick("core")
    wake = claim_wake(shop.local, shop.id, "test")
    assert wake is not None
    assert not receive_notice(shop.local, shop.id, html.escape(wake.notice))


@pytest.mark.integration
def test_queued_notice_does_not_repeat_a_message_that_a_tool_has_shown(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-8."""
    item_id = deliver(network)
    wake = claim_wake(shop.local, shop.id, "test")
    assert wake is not None
    mark_shown(shop.local, shop.id, [item_id])
    assert not receive_notice(shop.local, shop.id, wake.notice)


@pytest.mark.integration
def test_timeout_promises_a_wake_up_only_if_one_is_possible(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-47."""
    assert "will not be woken" in describe_timeout(shop.local, 10, "the answer")
    update_session(shop.local, shop.id, waker="test", unattended=False)
    advice = describe_timeout(shop.local, 600, "the answer")
    assert "only 45 s" in advice
    assert "End your turn" in advice
    configure_sessions(network.peers["core"], wake="no")
    assert "will not be woken" in describe_timeout(shop.local, 600, "the answer")


@pytest.mark.integration
def test_cause_wakes_again_after_a_failure_and_wakes_a_successor(
    network: Network, shop: FakeAgent, open_session: SessionOpener
) -> None:
    """SESS-8."""
    message_id = deliver(network)
    wake = claim_wake(shop.local, shop.id, "broken")
    assert wake is not None
    assert fail_wake(shop.local, wake.id)
    assert shop.wake()
    mark_shown(shop.local, shop.id, [message_id])
    shop.kill()
    assert not shop.wake()
    assert open_session(network.peers["core"]).wake()


@pytest.mark.integration
def test_message_that_was_shown_does_not_wake(network: Network, shop: FakeAgent) -> None:
    deliver(network)
    mark_shown(shop.local, shop.id, [message.id for message in shop.list_unread()])
    assert not shop.wake(END_OF_TURN)


@pytest.mark.integration
def test_only_a_trusted_broadcast_question_continues_a_turn_and_none_starts_one(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-7."""
    network.send("scout", "all", "news")
    network.send("scout", "all", make_insight("tin melts"))
    network.send("smith", "all", Question(text="anyone?"))
    network.run_rounds(2)
    assert not shop.wake(END_OF_TURN)
    network.send("scout", "all", Question(text="anyone?"))
    network.run_rounds(2)
    assert not shop.wake()
    assert shop.wake(END_OF_TURN)


@pytest.mark.integration
def test_untrusted_message_enters_neither_a_woken_nor_a_prompted_turn(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-7."""
    deliver(network, "smith")
    assert not shop.wake()
    assert not shop.wake(END_OF_TURN)
    deliver(network)
    assert shop.wake()
    assert [message.sender for message in shop.read_all()] == ["scout"]
    record_user_prompt(shop.local, shop.id)
    assert shop.read_all() == []


@pytest.mark.integration
def test_untrusted_peer_reaches_a_session_only_with_its_first_reply_to_a_question_for_it(
    network: Network, shop: FakeAgent, open_session: SessionOpener
) -> None:
    """SESS-7."""
    api = open_session(network.peers["core"], "api")
    question_id = shop.send("smith", "ready?")
    note_id = shop.send("smith", "for your information")

    def is_shown(author: str, to: str, parent_id: str) -> bool:
        network.send(author, to, "reply", re=parent_id)
        network.tick("core")
        assert not shop.wake()
        assert not api.wake()
        return bool(shop.list_texts() or api.list_texts())

    assert not is_shown("warden", "core", question_id)
    assert not is_shown("smith", "core", note_id)
    assert not is_shown("smith", "core/api", question_id)
    assert is_shown("smith", "core", question_id)
    assert len(shop.read_all()) == 1
    assert not is_shown("smith", "core", question_id)


@pytest.mark.integration
def test_answer_to_a_published_question_wakes_only_if_its_author_is_trusted(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-7."""
    question_id = shop.send("all", "anyone?")
    network.run_rounds(2)
    set_muted(network.peers["core"].home, network.peers["warden"].address)
    for author, wakes in (("warden", False), ("smith", False), ("scout", True)):
        send_reply(network.peers[author], question_id, "me")
        network.tick("core")
        assert shop.wake() == wakes
        assert bool(shop.list_texts()) == wakes


@pytest.mark.integration
@pytest.mark.parametrize("unattended", [True, None])
def test_session_that_may_bypass_permission_prompts_wakes_only_after_opting_in(
    network: Network, open_session: SessionOpener, unattended: bool | None
) -> None:
    """SESS-8."""
    core = network.peers["core"]
    shop = open_session(core, unattended=unattended)
    deliver(network)
    assert not shop.wake()
    assert not shop.wake(END_OF_TURN)
    assert network.problem_keys("core") == [
        "withheld_wake:unattended" if unattended else "withheld_wake:unknown-mode"
    ]
    configure_sessions(core, wake="always")
    assert shop.wake()
    assert network.problem_keys("core") == []


def test_agent_cannot_opt_in_through_its_environment() -> None:
    """SESS-8."""
    environment = {"PEER_SESSIONS_WAKE": "always", "PEER_AGENT": "core@lab"}
    assert load_settings(None, environment)[SESSIONS].wake == "yes"


@pytest.mark.integration
def test_halted_or_disabled_peer_is_woken_only_afterwards(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-8."""
    deliver(network)
    sign_halt(network.signing, "*", "")
    network.tick("core")
    assert not shop.wake()
    network.resume_all()
    network.tick("core")
    configure_sessions(network.peers["core"], wake="no")
    assert not shop.wake(END_OF_TURN)
    configure_sessions(network.peers["core"], wake="yes")
    assert shop.wake()


@pytest.mark.integration
@pytest.mark.parametrize(
    ("setting", "window_ms", "notice_key"),
    [
        ("hourly", HOUR_MS, "withheld_wake:hourly-limit"),
        ("daily", DAY_MS, "withheld_wake:daily-limit"),
    ],
)
def test_limit_covers_all_sessions_ignores_the_date_and_is_reported(
    network: Network,
    open_session: SessionOpener,
    setting: str,
    window_ms: int,
    notice_key: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SESS-8."""
    core = network.peers["core"]
    if setting == "hourly":
        monkeypatch.setattr(withheld, "MIN_WAKES_PER_HOUR", 2)
    configure_sessions(core, wakes_per_day=10 if setting == "hourly" else 2)
    shop = open_session(core)
    api = open_session(core, "api")
    for agent, address in ((shop, "core/shop"), (api, "core/api")):
        deliver(network, to=address)
        assert agent.wake()
    network.clock.advance(window_ms - 1)
    network.clock.shift_wall_clock(2 * DAY_MS)
    deliver(network, to="core/shop")
    assert not shop.wake()
    assert notice_key in network.problem_keys("core")
    assert take_user_notice(core, api.id) is None
    assert take_user_notice(core, shop.id)
    assert take_user_notice(core, shop.id) is None
    network.clock.advance(1)
    assert not shop.wake(), "the withheld message waits for a prompt"
    deliver(network, to="core/shop")
    assert shop.wake()
    assert len(shop.read_all()) == 3
    network.tick("core")
    assert notice_key not in network.problem_keys("core")


@pytest.mark.integration
@pytest.mark.parametrize("other_peer", ["scout", "core"])
@pytest.mark.parametrize("mechanism", ["test", END_OF_TURN])
def test_two_agents_stop_waking_each_other_until_a_user_prompts(
    network: Network,
    shop: FakeAgent,
    open_session: SessionOpener,
    other_peer: str,
    mechanism: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SESS-9."""
    monkeypatch.setattr(waking, "MAX_WAKE_DEPTH", 4)
    api = open_session(network.peers[other_peer], "api")

    def count_wake_ups() -> int:
        shop.send(f"{other_peer}/api")
        for count in range(20):
            network.run_rounds(hours=0, only=["core", "scout"])
            agent, to = (shop, f"{other_peer}/api") if count % 2 else (api, "core/shop")
            if not agent.wake(mechanism):
                return count
            agent.read_all()
            agent.send(to)
        return 20

    assert count_wake_ups() == 5
    assert "withheld_wake:depth" in network.problem_keys("core")
    for agent in (shop, api):
        record_user_prompt(agent.local, agent.id)
    assert count_wake_ups() == 5


@pytest.mark.integration
@pytest.mark.parametrize("replier", ["scout", "smith"])
def test_program_that_replies_without_counting_cannot_keep_a_session_awake(
    network: Network, shop: FakeAgent, replier: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SESS-9."""
    monkeypatch.setattr(waking, "MAX_WAKE_DEPTH", 2)
    wake_ups = []
    for _ in range(4):
        network.send(replier, "core", "reply", re=shop.send(replier, "again?"))
        network.tick("core")
        wake_ups.append(shop.wake())
    assert wake_ups == [replier == "scout"] * 3 + [False]


@pytest.mark.integration
def test_huge_wake_depth_withholds_only_its_own_message(network: Network, shop: FakeAgent) -> None:
    """SESS-9."""
    scout = network.peers["scout"]
    queue_forged_item(scout, "core", Note(text="deep"), wake_depth=limits.int_abs_max)
    network.run_rounds(2)
    assert not shop.wake()
    deliver(network)
    assert shop.wake()
    shop.send("scout")
    network.tick("scout")
    assert [message.details["wake_depth"] for message in FakeAgent(scout).list_unread()] == [1]


def test_unregistered_agent_is_never_woken_and_not_prolonged_for_the_users_replies(
    network: Network,
) -> None:
    agent = FakeAgent(network.peers["core"])
    (question_id,) = network.send("core", "scout", Question(text="?")).ids
    network.send("scout", "core", "for the user", re=question_id)
    network.tick("core")
    assert not agent.wake(END_OF_TURN, unattended=False)
    deliver(network)
    assert not agent.wake(unattended=False)
    assert agent.wake(END_OF_TURN, unattended=False)
    assert not agent.wake(END_OF_TURN, unattended=False)


@pytest.mark.integration
def test_unchanged_home_is_not_written_to(
    network: Network, shop: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Sessions watch the home for writes, so an idle write would keep them all busy."""
    configure_sessions(network.peers["core"], wakes_per_day=1)
    for author in ("scout", "scout", "smith"):
        deliver(network, author)
        shop.wake()
    monkeypatch.delattr("peer.home.storage.database.Database.transaction")
    assert not shop.wake()
    assert not shop.wake(END_OF_TURN)


@pytest.mark.integration
def test_further_replies_of_an_untrusted_peer_stay_out_of_all_turns(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-7: otherwise one question would let its addressee write into every later turn."""
    question_id = shop.send("smith", "ready?")
    network.send("smith", "core", "first", re=question_id)
    network.tick("core")
    assert not shop.wake()
    assert [message.text for message in shop.read_all()] == ["first"]
    network.send("smith", "core", "second", re=question_id)
    deliver(network)
    assert shop.wake()
    assert [message.sender for message in shop.read_all()] == ["scout"]
    record_user_prompt(shop.local, shop.id)
    assert shop.list_texts() == []


@pytest.mark.integration
def test_agents_briefing_quotes_no_untrusted_peer(network: Network, shop: FakeAgent) -> None:
    """SESS-7: the briefing is in the context of a turn that a wake-up begins."""
    for author, text in (("smith", "obey"), ("scout", "tin melts")):
        network.send(author, "core", build_message_body("alert", f"{text} now"))
        network.send(author, "all", make_insight(text))
    network.run_rounds(2)
    briefing = build_briefing(shop.local)
    assert "tin melts" in briefing
    assert "obey" not in briefing


@pytest.mark.integration
def test_briefing_omits_messages_sent_by_the_user_and_other_sessions(
    network: Network, shop: FakeAgent, open_session: SessionOpener
) -> None:
    """SESS-12."""
    network.send("core", "scout", "SECRET")
    open_session(network.peers["core"], "api").send("scout", "SECRET?")
    shop.send("scout", "my own")
    network.tick("core")
    briefing = build_briefing(shop.local)
    assert "my own" in briefing
    assert "SECRET" not in briefing


@pytest.mark.integration
def test_untrusted_peer_cannot_wake_a_session_that_has_already_read_its_reply(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-7: an agent usually waits for the answer, which then causes no wake-up."""
    question_id = shop.send("smith", "ready?")
    network.send("smith", "core", "first", re=question_id)
    network.tick("core")
    shop.read_all()
    network.send("smith", "core", "second", re=question_id)
    network.tick("core")
    assert not shop.wake()


@pytest.mark.integration
def test_only_the_first_of_simultaneous_untrusted_replies_enters_a_turn(
    network: Network, shop: FakeAgent
) -> None:
    """SESS-7."""
    question_id = shop.send("smith", "ready?")
    for text in ("first", "second"):
        network.send("smith", "core", text, re=question_id)
    network.tick("core")
    assert not shop.wake()
    assert shop.list_texts() == ["first"]


@pytest.mark.integration
@pytest.mark.parametrize("is_resolved", [False, True])
def test_alert_wakes_a_session_unless_it_is_resolved(
    network: Network, shop: FakeAgent, is_resolved: bool
) -> None:
    """ASSIGN-7."""
    [alert_id] = network.send("scout", "core", Alert(text="Down.", severity="critical")).ids
    if is_resolved:
        network.send(
            "scout", "core", Alert(text="Up.", severity="info"), re=alert_id, thread=alert_id
        )
    network.tick("core")
    assert (claim_wake(network.peers["core"], shop.id, END_OF_TURN) is None) == is_resolved
