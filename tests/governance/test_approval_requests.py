"""What needs a steward's yes: nothing goes without one that names exactly it; asked once."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from peer.core.context import Context
from peer.governance import approval_requests
from peer.mail.cancel import Cancelled
from peer.mail.replies import retract_item
from peer.simulation.faulty_share import Fault
from peer.stewards.decisions import (
    DecisionResult,
    find_decision_subject,
    list_approval_requests,
    sign_decision,
)
from peer.storage.approvals import ApprovalRecord
from peer.tick import routing
from soma_protocol import canonical, limits
from soma_protocol.effect import Effect, Publish, Send
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import Budget, Decision, Rule
from soma_protocol.governance.request import compute_request_hash, parse_request
from soma_protocol.messages import Answer, Insight, Question, Request
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support import homes
from tests.support.network import DAY_MS, Killed, Network, make_insight, make_network

APPROVE = Rule(effect="publish", kind="insight", verdict="approve")
FORBID = Rule(effect="publish", kind="insight", verdict="forbidden")
FREE = Rule(effect="publish", kind="insight", verdict="free")


def governed(
    *rules: Rule, budgets: tuple[Budget, ...] = (), boxes: tuple[str, ...] = ("kay",)
) -> Network:
    network = make_network()
    network.add_mailboxes(*boxes)
    network.sign_charter(*(rules or (APPROVE,)), budgets=budgets)
    network.run_rounds(2)
    return network


def kay(network: Network) -> Context:
    return network.peers["kay"]


def ask(network: Network) -> ApprovalRecord:
    (found,) = homes.list_approvals(network.peers["core"])
    return found


def decide(network: Network, id_: str, *, yes: bool = True, because: str = "") -> DecisionResult:
    box = kay(network)
    return sign_decision(
        network.signing, box, find_decision_subject(box, id_), approve=yes, reason=because
    )


def published(network: Network, reader: str = "scout") -> list[str]:
    return [line for line in network.processed(reader) if line.startswith("core: ")]


def place(where: Network, *signers: Signer, **members: Any) -> None:
    """Put a decision on the share, as whoever signs it wants it."""
    body = Decision(
        network=where.network,
        decision="approve",
        scope="core@lab.eu",
        of=ask(where).hash,
        salt="a" * 26,
        at=where.clock.wall_ms(),
    )
    data = verify.sign_document(replace(body, **members), where.network, *signers)
    digest = canonical.decode(data)["head"]["signed"]["hash"]
    where.memory.write(layout.document_path("soma/decision/1", 0, digest), data)


def test_it_waits_until_a_steward_says_yes_and_then_goes_once() -> None:
    """ASK-1, ASK-2, ASK-4: kept in full, in no page; the request is there at once."""
    network = governed()
    sent = network.send("core", "all", make_insight("copper conducts"))
    assert sent.state == "held"
    assert sent.waiting == sent.ids
    network.run_rounds(3)
    assert published(network) == []
    assert homes.list_nodes_on_topic(network.peers["core"], "metal") == []
    (row,) = list_approval_requests(kay(network))
    assert (row["id"], row["from"], row["state"]) == (sent.ids[0], "core", "open")
    assert row["text"] == "copper conducts"
    done = decide(network, sent.ids[0][:8])
    assert not done.already_signed
    assert decide(network, sent.ids[0]).already_signed
    network.tick("core")
    network.run_rounds(2)
    assert published(network) == ["core: copper conducts"]
    assert ask(network).state == "approved"
    assert list_approval_requests(kay(network))[0]["state"] == "approved"
    assert len(homes.list_nodes_on_topic(network.peers["core"], "metal")) == 1
    network.run_until_idle()
    assert [row["request"] is None for row in list_approval_requests(network.peers["core"])] == [
        True
    ]
    assert sum(message.kind == "request" for message in network.messages("kay")) == 1


def test_what_waits_for_a_yes_is_retracted_without_a_word() -> None:
    """Nobody is told of the end of what nobody has seen; a yes that comes later changes nothing."""
    network = governed()
    core = network.peers["core"]
    id_ = network.send("core", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds()
    assert isinstance(retract_item(core, id_, ""), Cancelled)
    assert ask(network).state == "withdrawn"
    decide(network, id_)
    network.run_rounds(3)
    assert published(network) == []
    assert not [line for line in network.processed("scout") if "core" in line]
    denied = network.send("core", "all", make_insight("iron, too")).ids[0]
    network.run_rounds()
    decide(network, denied, yes=False)
    network.run_rounds()
    with pytest.raises(UsageError, match="never published"):
        retract_item(core, denied, "")


@pytest.mark.parametrize("ending", ["retract", "deny", "lapse"])
def test_approvals_can_be_listed_until_an_ended_request_is_forgotten(ending: str) -> None:
    """ASK-16."""
    network = governed()
    core = network.peers["core"]
    item_id = network.send("core", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds()
    if ending == "retract":
        retract_item(core, item_id, "")
    if ending == "deny":
        decide(network, item_id, yes=False)
    for _ in range(400):
        network.run_rounds(hours=24, only=("core",))
        rows = list_approval_requests(core)
    assert rows == []


def test_a_no_drops_it_and_is_told() -> None:
    """ASK-5: of a yes and a no the no holds, also where the yes was first."""
    network = governed()
    id_ = network.send("core", "all", make_insight("iron, too")).ids[0]
    network.run_rounds()
    decide(network, id_)
    decide(network, id_, yes=False, because="not now")
    with pytest.raises(SomaError, match="no holds"):
        decide(network, id_)
    network.run_rounds(3)
    assert published(network) == []
    assert (ask(network).state, ask(network).reason) == ("denied", "not now")
    assert f"item:approval:{id_}" in network.notice_keys("core")
    assert homes.get_message(network.peers["core"], id_).state == "dropped"


def test_what_nobody_answers_lapses_after_its_term_of_lived_time() -> None:
    """ASK-6: seven days; a yes that comes later changes nothing."""
    network = governed()
    id_ = network.send("core", "all", make_insight("zinc")).ids[0]
    network.run_rounds()
    network.peers["core"].clock.jump(30 * DAY_MS)  # type: ignore[attr-defined]
    network.tick("core")
    assert ask(network).state == "open", "a wrong date ends nothing"
    network.clock.shift_wall_clock(-30 * DAY_MS)
    network.run_rounds(6, hours=24)
    assert ask(network).state == "open"
    network.run_rounds(2, hours=24)
    assert ask(network).state == "lapsed"
    assert f"item:approval:{id_}" in network.notice_keys("core")
    decide(network, id_)
    network.run_rounds(3)
    assert published(network) == []
    assert ask(network).state == "lapsed"


def test_what_nobody_answers_is_told_again_while_it_waits() -> None:
    """ASK-4, BOX-5: after a day, to the steward too, each day anew; and that it is over, once."""
    network = governed()
    id_ = network.send("core", "all", make_insight("zinc")).ids[0]
    network.run_rounds(2)
    assert "approvals-stale" not in network.notice_keys("core")
    network.run_rounds(2, hours=24)
    assert "approvals-stale" in network.notice_keys("core")
    told = [one for one in network.messages("kay") if one.kind == "escalation"]
    network.run_rounds(2, hours=24)
    again = [one for one in network.messages("kay") if one.kind == "escalation"]
    assert [one.id for one in told] != [one.id for one in again], "the newer one, unread again"
    assert len(told) == len(again) == 1
    decide(network, id_)
    network.run_rounds(2)
    assert "approvals-stale" not in network.notice_keys("core")


@pytest.mark.parametrize(
    "forged",
    [
        {"of": "0" * 64},
        {"scope": "scout@lab.eu"},
        {"scope": "*"},
        {"scope": "lab.eu"},
        {"until": 1},
        {"network": "f" * 64},
        {"decision": "maybe"},
    ],
    ids=lambda forged: "-".join(map(str, forged.items())),
)
def test_a_decision_about_anything_else_changes_nothing(forged: dict[str, Any]) -> None:
    """ASK-3: another hash, peer, network or time, though a steward signed it."""
    network = governed()
    network.send("core", "all", make_insight("copper"))
    network.run_rounds()
    place(network, network.steward, **forged)
    network.run_rounds(3)
    assert published(network) == []
    assert ask(network).state == "open"


def test_nobody_but_a_steward_says_yes() -> None:
    """ASK-3: an agent's key, a mailbox's key, a stranger's: refused, and the ask stays open."""
    network = governed()
    network.send("core", "all", make_insight("copper"))
    network.run_rounds()
    for signer in (network.peers["core"].signer, kay(network).signer, Signer(b"z" * 32)):
        place(
            network, signer, of=ask(network).hash, salt=canonical.encode_base32(signer.public[:16])
        )
    network.run_rounds(3)
    assert published(network) == []
    assert ask(network).state == "open"
    assert "AUTH-4" in network.quarantine_rules("core")


def test_other_bytes_than_those_approved_do_not_go() -> None:
    """ASK-3: the hash binds every byte, the author, the audience and the network."""
    network = governed()
    id_ = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    decide(network, id_)
    core = network.peers["core"]
    other = network.send("core", "all", make_insight("poison")).ids[0]
    network.run_rounds(2)
    assert published(network) == ["core: copper"], "a yes for one is none for another"
    assert homes.get_message(core, other).state == "asked"
    digest = "1" * 64
    said = {compute_request_hash(network.network, "core@lab.eu", "all", digest)}
    said.add(compute_request_hash("f" * 64, "core@lab.eu", "all", digest))
    said.add(compute_request_hash(network.network, "scout@lab.eu", "all", digest))
    said.add(compute_request_hash(network.network, "core@lab.eu", "scout@lab.eu", digest))
    said.add(compute_request_hash(network.network, "core@lab.eu", "all", "2" * 64))
    assert len(said) == 5


def test_a_request_for_somebody_else_s_item_asks_nothing() -> None:
    """ASK-8: nobody can have another peer's words, or nonsense, approved in his name."""
    network = governed()
    good = canonical.decode(network.forge_item("core", make_insight("mine")))
    bodies = [
        Request(
            audience="all", item=canonical.decode(network.forge_item("scout", "yours")), until=9
        ),
        Request(audience="all", item={"kind": "note"}, until=9),
        Request(audience="all", item=good | {"kind": "unheard-of"}, until=9),
    ]
    for body in bodies:
        with pytest.raises(RuleError):
            parse_request(body, network.network, "core@lab.eu")
        network.send("core", "kay", body)
    network.run_rounds(2)
    rows = list_approval_requests(kay(network))
    assert [row["state"] for row in rows] == ["invalid"] * 3
    for row in rows:
        with pytest.raises(RuleError):
            find_decision_subject(kay(network), row["request"])
    opened = parse_request(
        Request(audience="all", item=good, until=9), network.network, "core@lab.eu"
    )
    assert opened.effect == "publish"


def _publishing(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
    body = Insight(text="learned", topics=("metal",))
    return [Publish(body=body), Publish(body=body)]


@contextmanager
def _handling(handler: routing.Handler) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(routing.HANDLERS, "question", handler)
        yield


def test_the_same_effect_for_the_same_item_is_asked_for_once() -> None:
    """ASK-7: also where the handler wants it twice, and wherever its process dies."""
    network = governed()
    with _handling(_publishing):
        network.send("scout", "core", Question(text="what is new?"))
        network.clock.advance(1)
        base = network.copy(homes.CrashingDatabase)
        for step in range(1, 60):
            world = base.copy(homes.CrashingDatabase)
            database = homes.schedule_crash(world.peers["core"], step)
            try:
                report = world.tick("core")
            except Killed:
                database.crash_at = 0
                world.restart("core")
                report = world.tick("core")
            else:
                if step > 1 and database.steps < step:
                    break
            world.run_rounds(2)
            asks = homes.list_approvals(world.peers["core"])
            assert len(asks) == 1, step
            requests = [one for one in world.messages("kay") if one.kind == "request"]
            assert len(requests) == 1, step
        else:
            raise AssertionError("the tick never ended by itself")
    assert any("waits for approval" in line for line in report.problems)


def test_a_stricter_charter_stops_what_waits_and_a_milder_one_frees_nothing() -> None:
    """ASK-9: what stood in no page yet is judged again; what waits for a yes goes on waiting."""
    network = governed(FREE)
    away = Fault(name="unavailable", times=-1)
    network.send("core", "all", make_insight("queued"), away)
    network.sign_charter(APPROVE)
    network.run_rounds(2)
    assert published(network) == []
    assert ask(network).state == "open"
    network.sign_charter(FREE)
    network.run_rounds(2)
    assert published(network) == []
    network.sign_charter(FORBID)
    network.run_rounds(2)
    assert ask(network).state == "forbidden"
    network.sign_charter(FREE)
    network.run_rounds(2)
    assert published(network) == []


@pytest.mark.parametrize("rule", [FREE, APPROVE])
def test_a_no_holds_for_a_restored_home_that_has_forgotten_it_asked(rule: Rule) -> None:
    """ASK-5: whatever the charter says by then."""
    network = governed(FREE)
    away = Fault(name="unavailable", times=-1)
    id_ = network.send("core", "all", make_insight("queued"), away).ids[0]
    backup = network.backup("core")
    network.sign_charter(APPROVE)
    network.run_rounds(2)
    decide(network, id_, yes=False)
    network.sign_charter(rule)
    network.restart("core", backup)
    network.tick("core")
    network.repair("core")
    network.run_rounds(3)
    assert published(network) == []
    assert ask(network).state == "denied"
    assert f"item:approval:{id_}" in network.notice_keys("core")


def test_nobody_is_answered_from_what_a_stricter_charter_holds_back() -> None:
    """ASK-9: nobody learns it in an answer, either, until a steward says yes."""
    network = governed(FREE)
    away = Fault(name="unavailable", times=-1)
    id_ = network.send("core", "all", make_insight("copper conducts", "copper"), away).ids[0]
    network.sign_charter(APPROVE)
    network.send("scout", "core", Question(text="what of copper?", topics=("copper",)))
    network.run_rounds(2)
    assert ask(network).state == "open"
    assert [one for one in network.messages("scout") if one.kind == "answer"] == []
    decide(network, id_)
    network.send("scout", "core", Question(text="and now?", topics=("copper",)))
    network.run_rounds(2)
    (answer,) = [one for one in network.messages("scout") if one.kind == "answer"]
    assert b"copper conducts" in answer.data


def test_a_yes_does_not_outlive_a_charter_that_forbids_it() -> None:
    """ASK-9: approved, not paged yet, forbidden meanwhile: it does not go."""
    network = governed()
    id_ = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    decide(network, id_)
    network.sign_charter(FORBID)
    network.run_rounds(2)
    assert published(network) == []
    assert ask(network).state == "forbidden"


def test_what_is_forbidden_is_refused_with_the_rule_and_counted() -> None:
    """ASK-10: for a person and for a handler; nothing is written."""
    network = governed(FORBID)
    rule = "forbidden by the charter of the whole network: publish insight"
    with pytest.raises(HumanNeededError, match=rule):
        network.send("core", "all", make_insight("no"))
    assert homes.list_action_counts(network.peers["core"]) == [
        ("forbidden", "publish", "insight", 1)
    ]
    with _handling(_publishing):
        network.send("scout", "core", Question(text="what is new?"))
        report = network.run_rounds(only=["core"])[0]
    assert any("forbidden by the charter" in line for line in report.problems)
    network.send("core", "scout", "messages are free")
    network.tick("kay")
    (digest,) = [one for one in network.messages("kay") if one.kind == "digest"]
    assert canonical.decode(digest.data)["body"]["lines"] == [
        "3 × publish insight, refused: forbidden"
    ]


def test_budgets_hold_for_what_is_typed_and_what_is_automatic() -> None:
    """ASK-11: so many in a time; said when it is possible again."""
    network = governed(budgets=(Budget(what="send", amount=2, ms=3_600_000),))
    network.send("core", "scout", "one")
    network.send("core", "scout", "two")
    with pytest.raises(SomaError, match="2 × send in 1 h; possible again in"):
        network.send("core", "scout", "three")
    network.send("core", "kay", "a human is always reachable")
    network.clock.advance(3_600_001)
    network.send("core", "scout", "again")

    def talk(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        return [Send(to=received.item.head.author, body=Answer(text=str(n))) for n in range(5)]

    with _handling(talk):
        network.send("scout", "core", Question(text="?"))
        network.clock.advance(3_600_001)
        report = network.tick("core")
    assert sum("over the budget" in line for line in report.problems) == 3


def test_notices_are_done_and_told_once_a_day() -> None:
    """ASK-12: in a digest, each kind with how often."""
    network = governed(Rule(effect="publish", kind="insight", verdict="notice"))
    for number in range(3):
        network.send("core", "all", make_insight(f"fact {number}"))
    network.run_rounds(8)
    assert len(published(network)) == 3
    digests = [one for one in network.messages("kay") if one.kind == "digest"]
    assert [canonical.decode(one.data)["body"]["lines"] for one in digests] == [
        ["3 × publish insight"]
    ]
    assert homes.list_action_counts(network.peers["core"]) == []


def test_two_stewards_are_both_asked_and_one_who_comes_later_too() -> None:
    """ASK-4: every mailbox once; without any, a person is told."""
    network = make_network()
    network.sign_charter(APPROVE)
    network.run_rounds()
    id_ = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    assert "no-mailbox" in network.notice_keys("core")
    network.add_mailboxes("kay", "lee")
    network.run_rounds(3)
    assert "no-mailbox" not in network.notice_keys("core")
    for name in ("kay", "lee"):
        assert [row["id"] for row in list_approval_requests(network.peers[name])] == [id_]
        assert sum(message.kind == "request" for message in network.messages(name)) == 1


def test_messages_and_their_files_and_encrypted_ones_wait_too() -> None:
    """ASK-1: what is asked for lies in no outbox and no feed; it can be taken back."""
    from peer.mail.cancel import cancel_message

    network = governed(Rule(effect="send", kind="note", verdict="approve"))
    id_ = network.send("core", "scout", "hello").ids[0]
    encrypted = network.send("core", "scout", "secret", encrypt=True).ids[0]
    network.run_rounds(2)
    assert network.processed("scout") == []
    rows = {row["id"]: row for row in list_approval_requests(kay(network))}
    assert rows[encrypted]["encrypted"]
    assert rows[encrypted]["text"] == ""
    cancel_message(network.peers["core"].home, id_, network.clock.wall_ms())
    decide(network, id_)
    decide(network, encrypted)
    network.run_rounds(2)
    assert {one.state: one.item for one in homes.list_approvals(network.peers["core"])} == {
        "withdrawn": id_,
        "approved": encrypted,
    }
    assert [message.id for message in network.messages("scout")] == [encrypted]


def test_asking_has_bounds() -> None:
    """ASK-11: no more than so many at once, and none that fits in no request."""
    network = governed()
    with pytest.raises(SomaError, match="fits in no request"):
        network.send("core", "all", make_insight("x" * 50_000 + "é" * 7_200))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(approval_requests, "open_max", 2)
        for number in range(2):
            network.send("core", "all", make_insight(f"{number}"))
        with pytest.raises(HumanNeededError, match="2 items wait"):
            network.send("core", "all", make_insight("more"))
    assert limits.asked_bytes_max < limits.item_bytes_max
    with pytest.raises(NotFoundError):
        find_decision_subject(kay(network), "aaaaaaaa")
    with pytest.raises(UsageError):
        find_decision_subject(kay(network), "a")


def test_a_no_of_another_scope_hides_no_yes() -> None:
    """ASK-3, ASK-5: what is denied to another peer is not denied to this one."""
    network = governed()
    id_ = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    place(network, network.steward, decision="deny", scope="scout@lab.eu", salt="b" * 26)
    network.run_rounds()
    assert ask(network).state == "open"
    decide_body = {"decision": "approve", "salt": "c" * 26}
    place(network, network.steward, **decide_body)
    network.run_rounds(2)
    assert ask(network).state == "approved"
    assert published(network) == ["core: copper"]
    assert homes.get_message(network.peers["core"], id_).state == "paged"


@pytest.mark.parametrize("scope", ["*", "eu", "lab.eu"])
def test_a_no_for_all_is_one_for_each(scope: str) -> None:
    """ASK-5: whoever speaks for the cluster need not name its peers; a yes does not help."""
    network = governed()
    network.send("core", "all", make_insight("copper"))
    network.run_rounds()
    place(network, network.steward)
    place(network, network.steward, decision="deny", scope=scope, salt="b" * 26)
    network.run_rounds(2)
    assert (ask(network).state, published(network)) == ("denied", [])


def test_a_request_ends_with_the_message_that_it_is_for() -> None:
    """ASK-6, AGE-8: a yes that came later would send what is of no use any more."""
    network = governed(Rule(effect="send", kind="note", verdict="approve"))
    network.send("core", "scout", "lunch?", expires_ms=DAY_MS)
    network.run_rounds(3)
    assert ask(network).state == "open"
    assert ask(network).deadline_ms == ask(network).requested_ms + DAY_MS
    network.run_rounds(2)
    assert ask(network).state == "lapsed"


def test_a_mailbox_that_was_lost_is_asked_again() -> None:
    """ASK-4: a new home of the steward hears of what is open, once."""
    network = governed()
    id_ = network.send("core", "all", make_insight("copper")).ids[0]
    before = network.backup("kay")
    network.run_rounds(2)
    assert len(list_approval_requests(kay(network))) == 1
    network.restart("kay", before)
    network.repair("kay")
    network.run_rounds(4)
    assert [row["id"] for row in list_approval_requests(kay(network))] == [id_]
    decide(network, id_)
    network.run_rounds(2)
    assert published(network) == ["core: copper"]
