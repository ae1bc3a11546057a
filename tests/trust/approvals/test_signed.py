"""Tests for items that need a steward's approval: requests, decisions, expiry and budgets."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from peer.bus.mail.cancel import Cancelled, cancel_message
from peer.bus.mail.replies import retract_item
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.decisions import sign_decision
from peer.service.tick import routing
from peer.trust.approvals import signed
from peer.trust.approvals.decisions import find_approval
from peer.trust.approvals.mailbox import list_signed_approvals
from peer.trust.approvals.store import Approval
from soma_protocol import canonical, limits
from soma_protocol.effect import Effect, Publish
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.governance import verify
from soma_protocol.governance.approval import compute_approval_hash, parse_approval
from soma_protocol.governance.documents import Budget, Decision, Rule
from soma_protocol.messages import Insight, Question, StewardApproval
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import DAY_MS, Killed, Network, make_insight, make_network

APPROVE = Rule(effect="publish", kind="insight", verdict="approve")
FORBID = Rule(effect="publish", kind="insight", verdict="forbidden")
ALLOWED = Rule(effect="publish", kind="insight", verdict="allowed")


def make_governed_network(
    *rules: Rule, budgets: tuple[Budget, ...] = (), mailboxes: tuple[str, ...] = ("kay",)
) -> Network:
    """Return a network with steward mailboxes and a charter with these rules and budgets."""
    network = make_network()
    network.add_mailboxes(*mailboxes)
    network.sign_charter(*(rules or (APPROVE,)), budgets=budgets)
    network.run_rounds(2)
    return network


def get_mailbox(network: Network) -> LocalPeer:
    """Return kay's mailbox peer."""
    return network.peers["kay"]


def get_request(network: Network) -> Approval:
    """Return core's only approval request."""
    (approval,) = homes.list_approvals(network.peers["core"])
    return approval


def sign_verdict(network: Network, item_id: str, *, yes: bool = True, reason: str = "") -> bool:
    """Approve or deny a request as the steward kay."""
    mailbox = get_mailbox(network)
    return sign_decision(
        network.signing,
        mailbox,
        find_approval(mailbox, item_id),
        approve=yes,
        reason=reason,
    )


def list_from_core(network: Network, recipient: str = "scout") -> list[str]:
    """Return the texts from core that a peer has processed."""
    return [line for line in network.processed(recipient) if line.startswith("core: ")]


def publish_decision(network: Network, /, *signers: Signer, **overrides: Any) -> None:
    """Publish an approval of core's request, with any signers and overridden fields."""
    body = Decision(
        network=network.network,
        decision="approve",
        scope="core@lab.eu",
        subject=get_request(network).digest,
        salt="a" * 26,
        at=network.clock.wall_ms(),
    )
    data = verify.sign_document(replace(body, **overrides), network.network, *signers)
    digest = canonical.decode(data)["head"]["signed"]["hash"]
    network.memory.write(layout.document_path("soma/decision/1", 0, digest), data)


@pytest.mark.integration
def test_held_item_is_sent_once_after_steward_approves() -> None:
    """ASK-1, ASK-2, ASK-4."""
    network = make_governed_network()
    sent = network.send("core", "all", make_insight("copper conducts"))
    assert sent.state == "held"
    assert sent.waiting == sent.ids
    network.run_rounds(3)
    assert list_from_core(network) == []
    assert homes.list_nodes_on_topic(network.peers["core"], "metal") == []
    (row,) = list_signed_approvals(get_mailbox(network))
    assert (row.id, row.sender, row.state) == (sent.ids[0], "core", "open")
    assert row.text.splitlines()[0] == "copper conducts"
    done = sign_verdict(network, sent.ids[0][:8])
    assert done
    assert not sign_verdict(network, sent.ids[0])
    network.tick("core")
    network.run_rounds(2)
    assert list_from_core(network) == ["core: copper conducts"]
    assert get_request(network).state == "approved"
    assert list_signed_approvals(get_mailbox(network))[0].state == "approved"
    assert len(homes.list_nodes_on_topic(network.peers["core"], "metal")) == 1
    network.run_until_idle()
    assert [row.message_id is None for row in list_signed_approvals(network.peers["core"])] == [
        True
    ]
    assert sum(message.kind == "request" for message in network.messages("kay")) == 1


@pytest.mark.integration
def test_retracted_held_item_is_never_sent_even_if_approved_later() -> None:

    network = make_governed_network()
    core = network.peers["core"]
    item_id = network.send("core", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds()
    assert isinstance(retract_item(core, item_id, ""), Cancelled)
    assert get_request(network).state == "withdrawn"
    sign_verdict(network, item_id)
    network.run_rounds(3)
    assert list_from_core(network) == []
    assert not [line for line in network.processed("scout") if "core" in line]
    denied = network.send("core", "all", make_insight("iron, too")).ids[0]
    network.run_rounds()
    sign_verdict(network, denied, yes=False)
    network.run_rounds()
    with pytest.raises(UsageError, match="never published"):
        retract_item(core, denied, "")


@pytest.mark.integration
@pytest.mark.parametrize("ending", ["retract", "deny", "lapse"])
def test_listing_approvals_never_fails_while_an_ended_request_ages_out(ending: str) -> None:
    """ASK-16."""
    network = make_governed_network()
    core = network.peers["core"]
    item_id = network.send("core", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds()
    if ending == "retract":
        retract_item(core, item_id, "")
    if ending == "deny":
        sign_verdict(network, item_id, yes=False)
    for _ in range(400):
        network.run_rounds(hours=24, only=("core",))
        rows = list_signed_approvals(core)
    assert rows == []


@pytest.mark.integration
def test_denial_overrides_earlier_approval_and_drops_item_with_problem() -> None:
    """ASK-1."""
    network = make_governed_network()
    item_id = network.send("core", "all", make_insight("iron, too")).ids[0]
    network.run_rounds()
    sign_verdict(network, item_id)
    sign_verdict(network, item_id, yes=False, reason="not now")
    with pytest.raises(SomaError, match="denial is final"):
        sign_verdict(network, item_id)
    network.run_rounds(3)
    assert list_from_core(network) == []
    assert (get_request(network).state, get_request(network).reason) == ("denied", "not now")
    assert f"denied_item:{item_id}" in network.problem_keys("core")
    assert homes.get_message(network.peers["core"], item_id).state == "dropped"


@pytest.mark.integration
def test_unanswered_request_expires_after_seven_days_of_monotonic_time() -> None:
    """ASK-4."""
    network = make_governed_network()
    item_id = network.send("core", "all", make_insight("zinc")).ids[0]
    network.run_rounds()
    network.clock.shift_wall_clock(30 * DAY_MS)
    network.tick("core")
    assert get_request(network).state == "open", "a clock jump must not expire it"
    network.clock.shift_wall_clock(-30 * DAY_MS)
    network.run_rounds(6, hours=24)
    assert get_request(network).state == "open"
    network.run_rounds(2, hours=24)
    assert get_request(network).state == "expired"
    assert f"denied_item:{item_id}" in network.problem_keys("core")
    sign_verdict(network, item_id)
    network.run_rounds(3)
    assert list_from_core(network) == []
    assert get_request(network).state == "expired"


@pytest.mark.integration
def test_unanswered_request_is_escalated_daily_until_decided() -> None:
    """ASK-4, BOX-4."""
    network = make_governed_network()
    item_id = network.send("core", "all", make_insight("zinc")).ids[0]
    network.run_rounds(2)
    assert "stale_approvals" not in network.problem_keys("core")
    network.run_rounds(2, hours=24)
    assert "stale_approvals" in network.problem_keys("core")
    first = [message for message in network.messages("kay") if message.kind == "escalation"]
    network.run_rounds(2, hours=24)
    repeated = [message for message in network.messages("kay") if message.kind == "escalation"]
    assert [message.id for message in first] != [message.id for message in repeated], (
        "the reminder replaces the first report"
    )
    assert len(first) == len(repeated) == 1
    sign_verdict(network, item_id)
    network.run_rounds(2)
    assert "stale_approvals" not in network.problem_keys("core")


@pytest.mark.parametrize(
    "forged",
    [
        {"subject": "0" * 64},
        {"scope": "scout@lab.eu"},
        {"scope": "*"},
        {"scope": "lab.eu"},
        {"until": 1},
        {"network": "f" * 64},
        {"decision": "maybe"},
    ],
    ids=lambda forged: "-".join(map(str, forged.items())),
)
def test_approval_with_mismatched_field_does_not_release_item(forged: dict[str, Any]) -> None:
    """ASK-1."""
    network = make_governed_network()
    network.send("core", "all", make_insight("copper"))
    network.run_rounds()
    publish_decision(network, network.steward, **forged)
    network.run_rounds(3)
    assert list_from_core(network) == []
    assert get_request(network).state == "open"


def test_approval_signed_by_non_steward_key_is_quarantined() -> None:
    """ASK-1."""
    network = make_governed_network()
    network.send("core", "all", make_insight("copper"))
    network.run_rounds()
    for signer in (network.peers["core"].signer, get_mailbox(network).signer, Signer(b"z" * 32)):
        publish_decision(
            network,
            signer,
            subject=get_request(network).digest,
            salt=canonical.encode_base32(signer.public[:16]),
        )
    network.run_rounds(3)
    assert list_from_core(network) == []
    assert get_request(network).state == "open"
    assert "AUTH-4" in network.quarantine_rules("core")


def test_approval_is_bound_to_exact_item_author_audience_and_network() -> None:
    """ASK-1."""
    network = make_governed_network()
    item_id = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    sign_verdict(network, item_id)
    core = network.peers["core"]
    other = network.send("core", "all", make_insight("poison")).ids[0]
    network.run_rounds(2)
    assert list_from_core(network) == ["core: copper"], "an approval covers only its own item"
    assert homes.get_message(core, other).state == "held"
    digest = "1" * 64
    hashes = {compute_approval_hash(network.network, "core@lab.eu", "all", digest)}
    hashes.add(compute_approval_hash("f" * 64, "core@lab.eu", "all", digest))
    hashes.add(compute_approval_hash(network.network, "scout@lab.eu", "all", digest))
    hashes.add(compute_approval_hash(network.network, "core@lab.eu", "scout@lab.eu", digest))
    hashes.add(compute_approval_hash(network.network, "core@lab.eu", "all", "2" * 64))
    assert len(hashes) == 5


def test_approval_request_for_another_peers_item_or_a_malformed_one_is_invalid() -> None:
    """ASK-8."""
    network = make_governed_network()
    good = canonical.decode(network.forge_item("core", make_insight("mine")))
    bodies = [
        StewardApproval(
            audience="all", item=canonical.decode(network.forge_item("scout", "yours")), until=9
        ),
        StewardApproval(audience="all", item={"kind": "note"}, until=9),
        StewardApproval(audience="all", item=good | {"kind": "unheard-of"}, until=9),
    ]
    for body in bodies:
        with pytest.raises(RuleError):
            parse_approval(body, network.network, "core@lab.eu")
        network.send("core", "kay", body)
    network.run_rounds(2)
    rows = list_signed_approvals(get_mailbox(network))
    assert [row.state for row in rows] == ["invalid"] * 3
    for row in rows:
        with pytest.raises(SomaError, match="invalid"):
            sign_verdict(network, row.id)
    opened = parse_approval(
        StewardApproval(audience="all", item=good, until=9), network.network, "core@lab.eu"
    )
    assert opened.effect == "publish"


def _publish_twice(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
    """Handle an item by publishing the same insight twice."""
    body = Insight(text="learned", topics=("metal",))
    return [Publish(body=body), Publish(body=body)]


@contextmanager
def _handle_questions_with(handler: routing.Handler) -> Iterator[None]:
    """Temporarily replace the handler for questions."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(routing.HANDLERS, "question", handler)
        yield


@pytest.mark.integration
def test_publishing_same_item_twice_creates_one_approval_request_despite_crashes() -> None:
    """ASK-2."""
    network = make_governed_network()
    with _handle_questions_with(_publish_twice):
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
            approvals = homes.list_approvals(world.peers["core"])
            assert len(approvals) == 1, step
            requests = [message for message in world.messages("kay") if message.kind == "request"]
            assert len(requests) == 1, step
        else:
            raise AssertionError("the tick crashed at every step")
    assert any("waiting for approval" in line for line in report.problems)


@pytest.mark.integration
def test_stricter_charter_holds_queued_item_and_a_forbidden_item_is_never_released() -> None:
    """ASK-9."""
    network = make_governed_network(ALLOWED)
    outage = Fault(name="unavailable", times=-1)
    network.send("core", "all", make_insight("queued"), outage)
    network.sign_charter(APPROVE)
    network.run_rounds(2)
    assert list_from_core(network) == []
    assert get_request(network).state == "open"
    network.sign_charter(FORBID)
    network.run_rounds(2)
    assert get_request(network).state == "forbidden"
    network.sign_charter(ALLOWED)
    network.run_rounds(2)
    assert list_from_core(network) == []


@pytest.mark.integration
@pytest.mark.parametrize("rule", [ALLOWED, APPROVE])
def test_stewards_denial_still_applies_after_restoring_backup_from_before_the_request(
    rule: Rule,
) -> None:
    """ASK-1."""
    network = make_governed_network(ALLOWED)
    outage = Fault(name="unavailable", times=-1)
    item_id = network.send("core", "all", make_insight("queued"), outage).ids[0]
    backup = network.backup("core")
    network.sign_charter(APPROVE)
    network.run_rounds(2)
    sign_verdict(network, item_id, yes=False)
    network.sign_charter(rule)
    network.restart("core", backup)
    network.tick("core")
    network.repair("core")
    network.run_rounds(3)
    assert list_from_core(network) == []
    assert get_request(network).state == "denied"
    assert f"denied_item:{item_id}" in network.problem_keys("core")


@pytest.mark.integration
def test_insight_held_for_approval_is_not_used_to_answer_questions() -> None:
    """ASK-9."""
    network = make_governed_network(ALLOWED)
    network.form_squad()
    outage = Fault(name="unavailable", times=-1)
    item_id = network.send("core", "all", make_insight("copper conducts", "copper"), outage).ids[0]
    network.sign_charter(APPROVE)
    network.send("scout", "core", Question(text="what of copper?", topics=("copper",)))
    network.run_rounds(2)
    assert get_request(network).state == "open"
    assert [message for message in network.messages("scout") if message.kind == "answer"] == []
    sign_verdict(network, item_id)
    network.send("scout", "core", Question(text="and now?", topics=("copper",)))
    network.run_rounds(2)
    (answer,) = [message for message in network.messages("scout") if message.kind == "answer"]
    assert b"copper conducts" in answer.data


def test_approved_item_is_dropped_if_new_charter_forbids_it_before_sending() -> None:
    """ASK-9."""
    network = make_governed_network()
    item_id = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    sign_verdict(network, item_id)
    network.sign_charter(FORBID)
    network.run_rounds(2)
    assert list_from_core(network) == []
    assert get_request(network).state == "forbidden"


def test_forbidden_publish_is_refused() -> None:
    """ASK-10."""
    network = make_governed_network(FORBID)
    rule = "forbidden by the charter of the whole network: publish insight"
    with pytest.raises(HumanNeededError, match=rule):
        network.send("core", "all", make_insight("no"))
    with _handle_questions_with(_publish_twice):
        network.send("scout", "core", Question(text="what is new?"))
        report = network.run_rounds(only=["core"])[0]
    assert any("forbidden by the charter" in line for line in report.problems)
    network.send("core", "scout", "messages are free")


def test_approval_request_reaches_each_steward_once_including_those_added_later() -> None:
    """ASK-4."""
    network = make_network()
    network.sign_charter(APPROVE)
    network.run_rounds()
    item_id = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    assert "no_mailbox" in network.problem_keys("core")
    network.add_mailboxes("kay", "lee")
    network.run_rounds(3)
    assert "no_mailbox" not in network.problem_keys("core")
    for name in ("kay", "lee"):
        assert [row.id for row in list_signed_approvals(network.peers[name])] == [item_id]
        assert sum(message.kind == "request" for message in network.messages(name)) == 1


@pytest.mark.costly
def test_messages_wait_for_approval_and_can_be_cancelled() -> None:
    """ASK-1."""
    network = make_governed_network(Rule(effect="send", kind="note", verdict="approve"))
    item_id = network.send("core", "scout", "hello").ids[0]
    second_id = network.send("core", "scout", "second").ids[0]
    network.run_rounds(2)
    assert network.processed("scout") == []
    rows = {row.id: row for row in list_signed_approvals(get_mailbox(network))}
    assert rows[second_id].text == "second"
    cancel_message(network.peers["core"].home, item_id, network.clock.wall_ms())
    sign_verdict(network, item_id)
    sign_verdict(network, second_id)
    network.run_rounds(2)
    assert {
        approval.state: approval.id for approval in homes.list_approvals(network.peers["core"])
    } == {
        "withdrawn": item_id,
        "approved": second_id,
    }
    assert [message.id for message in network.messages("scout")] == [second_id]


def test_approval_requests_are_limited_in_size_and_number() -> None:
    """ASK-4."""
    network = make_governed_network()
    with pytest.raises(SomaError, match=rf"\b{limits.approval_bytes_max} bytes"):
        network.send("core", "all", make_insight("x" * 50_000 + "é" * 7_200))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(signed, "MAX_OPEN_APPROVALS", 2)
        for number in range(2):
            network.send("core", "all", make_insight(f"{number}"))
        with pytest.raises(HumanNeededError, match=r"\b2 items .*`peer approve`"):
            network.send("core", "all", make_insight("more"))
    assert limits.approval_bytes_max < limits.item_bytes_max
    with pytest.raises(NotFoundError):
        find_approval(get_mailbox(network), "aaaaaaaa")
    with pytest.raises(UsageError):
        find_approval(get_mailbox(network), "a")


@pytest.mark.costly
def test_denial_for_another_peer_does_not_block_approval() -> None:
    """ASK-1."""
    network = make_governed_network()
    item_id = network.send("core", "all", make_insight("copper")).ids[0]
    network.run_rounds()
    publish_decision(network, network.steward, decision="deny", scope="scout@lab.eu", salt="b" * 26)
    network.run_rounds()
    assert get_request(network).state == "open"
    decide_body = {"decision": "approve", "salt": "c" * 26}
    publish_decision(network, network.steward, **decide_body)
    network.run_rounds(2)
    assert get_request(network).state == "approved"
    assert list_from_core(network) == ["core: copper"]
    assert homes.get_message(network.peers["core"], item_id).state == "paged"


@pytest.mark.parametrize("scope", ["*", "eu", "lab.eu"])
def test_denial_with_broader_scope_overrides_approval(scope: str) -> None:
    """ASK-1."""
    network = make_governed_network()
    network.send("core", "all", make_insight("copper"))
    network.run_rounds()
    publish_decision(network, network.steward)
    publish_decision(network, network.steward, decision="deny", scope=scope, salt="b" * 26)
    network.run_rounds(2)
    assert (get_request(network).state, list_from_core(network)) == ("denied", [])


@pytest.mark.integration
def test_open_approval_request_is_resent_to_stewards_peer_restored_from_backup() -> None:
    """ASK-4."""
    network = make_governed_network()
    item_id = network.send("core", "all", make_insight("copper")).ids[0]
    before = network.backup("kay")
    network.run_rounds(2)
    assert len(list_signed_approvals(get_mailbox(network))) == 1
    network.restart("kay", before)
    network.repair("kay")
    network.run_rounds(4)
    assert [row.id for row in list_signed_approvals(get_mailbox(network))] == [item_id]
    sign_verdict(network, item_id)
    network.run_rounds(2)
    assert list_from_core(network) == ["core: copper"]
