"""The insights of an owner whose agents have private data reach only that owner's peers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from peer import Peer, Turn, UsageError
from peer.agents.definition.config import Connection
from peer.agents.turn import run_turn_in_process
from peer.interfaces.operations.knowledge.share import share_lessons
from peer.interfaces.views.action_items import list_action_items
from soma_protocol import canonical
from soma_protocol.messages import Copies, Insight, ItemHead, Question, Restriction, build_item
from tests.support import homes
from tests.support.agents.office import Office, configure_agent

pytestmark = pytest.mark.costly

SHOP = {"connections": (Connection(name="shop", url="http://127.0.0.1:9/api"),)}
FACT = "Parcels for Ann need the door code 4471."
OWN_PEERS = {"kay", "desk", "clerk", "reader"}


class Shop(Office):
    """An office whose agents are functions."""

    def __init__(self) -> None:
        super().__init__()
        configure_agent(self.network.peers["reader"])

    def api(self, name: str) -> Peer:
        return Peer.from_local(self.network.peers[name])

    def configure(self, name: str, **options: object) -> None:
        configure_agent(self.network.peers[name], **options)
        self.sync()

    def sync(self) -> None:
        self.network.run_rounds(2, hours=0.01)

    def act[T](self, name: str, action: Callable[[Turn], T], asker: str = "kay") -> T:
        """Let an agent take a turn for a question, and return the result of its action."""
        results = []

        def take_turn(turn: Turn) -> str:
            results.append(action(turn))
            return "Done."

        self.network.send(asker, name, Question(text="What do parcels need?"))
        self.network.tick(name)
        turn = run_turn_in_process(self.network.peers[name], take_turn, Peer.from_local)
        assert results, turn
        self.sync()
        return results[0]

    def share(self, name: str = "clerk", text: str = FACT, **options: Any) -> str:
        return self.act(name, lambda turn: turn.share(text, **options))

    def list_holders(self) -> set[str]:
        """Return the peers that have the door code in any stored item."""
        return {
            name
            for name, peer in self.network.peers.items()
            for item in (*homes.list_received(peer), *homes.list_written(peer))
            if b"code 4471" in item.data
        }

    def list_remedies(self) -> list[str]:
        items = list_action_items(self.network.peers["kay"], offline=True)
        return [item.remedy for item in items if item.kind == "private_insights"]


@pytest.fixture
def shop() -> Shop:
    return Shop()


def test_insight_reaches_every_member_without_private_data(shop: Shop) -> None:
    """READER-6."""
    shop.share()
    assert shop.list_holders() == set(shop.network.peers)
    assert shop.list_remedies() == []


@pytest.mark.parametrize(
    ("author", "rights"), [("clerk", SHOP), ("reader", SHOP), ("reader", {"read_folders": ("/b",)})]
)
def test_insight_stays_with_the_owner_if_any_agent_has_private_data(
    shop: Shop, author: str, rights: dict[str, object]
) -> None:
    """READER-6."""
    shop.configure("clerk", **rights)
    shop.share(author)
    for asker in ("ben", "eve"):
        for to in ("all", "kay", "desk"):
            shop.network.send(asker, to, Question(text="Which door code do Ann's parcels need?"))
    shop.sync()
    assert shop.list_holders() == OWN_PEERS


def test_teammate_stays_private_after_the_connection_is_gone(shop: Shop) -> None:
    """READER-6."""
    shop.configure("clerk", **SHOP)
    shop.act("clerk", lambda turn: turn.send("reader", FACT))
    shop.configure("clerk")
    shop.share("reader", "Ann has the code 4471 at her door.")
    shop.share("reader", "The gate opens with code 4471.")
    assert shop.list_holders().isdisjoint({"ben", "eve"})


def test_later_agent_reads_the_insights_and_keeps_them_private(shop: Shop) -> None:
    """READER-6, READER-3."""
    shop.configure("clerk", **SHOP)
    shop.share("reader")
    shop.configure("clerk")
    key = shop.network.add_peer("late").signer.key
    shop.network.roles["late"] = ("agent/kay",)
    shop.network.sign_roster(shop.network.members() | {"late": {key: "active"}})
    shop.configure("late")
    assert FACT in shop.act("late", lambda turn: turn.prompt)
    shop.share("late", "The gate opens with code 4471.")
    assert shop.list_holders() == {*OWN_PEERS, "late"}


@pytest.mark.parametrize("are_authors_offline", [False, True])
@pytest.mark.parametrize("rights", [{}, SHOP], ids=["public", "private"])
def test_new_agent_on_another_machine_finds_earlier_insights_with_their_objections(
    shop: Shop, rights: dict[str, Any], are_authors_offline: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """READER-3, KNOW-7, FORMAT-297."""
    shop.configure("clerk", **rights)
    insight_id = shop.share()
    shop.act("reader", lambda turn: turn.rate(insight_id, "outdated", "It is 9902 now."))
    shop.api("clerk").retract(shop.share(text="The door code is on the mat."))
    shop.api("clerk").erase(shop.share(text="The door code is in the safe."))
    shop.sync()
    if are_authors_offline:
        names = ("kay", "desk", "late")
        monkeypatch.setattr(shop, "sync", lambda: [*map(shop.network.tick, names * 3)])
    key = shop.network.add_peer("late").signer.key
    shop.network.roles["late"] = ("agent/desk",)
    shop.network.sign_roster(shop.network.members() | {"late": {key: "active"}})
    shop.configure("late")
    prompt, hits = shop.act("late", lambda turn: (turn.prompt, turn.search("door code")))
    assert f"{FACT}\n|   Disputed by reader as outdated: It is 9902 now." in prompt
    assert [(hit.text, hit.hidden_reason) for hit in hits] == [
        (FACT, None),
        ("The door code is on the mat.", "retracted"),
    ]
    assert hits[0].objections[0].reason == "It is 9902 now."


@pytest.mark.parametrize(
    ("sender", "reader"), [("desk", "reader"), ("ben", "reader"), ("kay", "desk")]
)
def test_only_an_agents_host_can_pass_on_another_authors_insight(
    shop: Shop, sender: str, reader: str
) -> None:
    """READER-3."""
    clerk = shop.network.peers["clerk"]
    owner = Restriction(owner=shop.network.peers["kay"].address)
    head = ItemHead(author=clerk.address, kind="insight", salt="a" * 26, at=1, restriction=owner)
    item = build_item(head, Insight(text=FACT))
    copies = Copies(items=(canonical.decode(item.data),), key=clerk.signer.key)
    for name, recipient, is_stored in ((sender, reader, False), ("kay", "reader", True)):
        shop.network.send(name, recipient, copies)
        shop.sync()
        assert bool(homes.get_node(shop.network.peers[recipient], item.id)) == is_stored


@pytest.mark.parametrize("name", ["desk", "reader"])
def test_new_holder_of_a_name_gets_no_earlier_copy(shop: Shop, name: str) -> None:
    """READER-6, CRYPT-7."""
    shop.configure("clerk", **SHOP)
    shop.share()
    shop.api("clerk").share(f"Once more: {FACT}")  # These two are still on their way.
    shop.api("clerk").send(name, FACT)
    shop.network.roles[name] = ()
    shop.network.reuse_name(name)
    shop.network.run_rounds(4)
    assert shop.list_holders() == OWN_PEERS - {name}
    shop.api("clerk").send(name, "Welcome.")
    shop.sync()
    assert [message.text for message in shop.api(name).inbox()] == ["Welcome."]


def test_new_holder_of_the_owners_name_gets_no_insight(shop: Shop) -> None:
    """READER-6."""
    shop.network.roles |= {"clerk": ("agent/desk",), "reader": ("agent/desk",)}
    shop.network.sign_roster(shop.network.members())
    shop.configure("clerk", **SHOP)
    shop.share()
    shop.network.roles["kay"] = ()
    shop.network.reuse_name("kay")
    shop.network.run_rounds(3)
    shop.network.send("kay", "desk", Question(text="Which door code do Ann's parcels need?"))
    shop.sync()
    assert shop.list_holders() == OWN_PEERS - {"kay"}


def test_new_machine_of_the_owner_gets_the_insights_under_an_old_name(shop: Shop) -> None:
    """READER-3."""
    shop.configure("clerk", **SHOP)
    shop.share()
    shop.network.reuse_name("desk")
    shop.network.run_rounds(4)
    assert shop.list_holders() == OWN_PEERS


def test_reasons_of_opinions_are_private(shop: Shop) -> None:
    """READER-6."""
    earlier_id = shop.share(text="Parcels need no code.")
    [foreign_id] = shop.api("ben").share("Parcels are left at the door.").ids
    shop.configure("clerk", **SHOP)

    def retract(turn: Turn) -> None:
        with pytest.raises(UsageError, match="without a reason"):
            turn.peer.retract(earlier_id, reason=FACT)

    shop.act("clerk", retract)
    shop.act("clerk", lambda turn: turn.rate(foreign_id, "wrong", FACT))
    assert shop.list_holders() == OWN_PEERS
    assert shop.api("kay").why(foreign_id).disbelief > 0


def test_private_correction_retracts_the_published_original(shop: Shop) -> None:
    """KNOW-112."""
    earlier_id = shop.share(text="Parcels need no code.")
    shop.configure("clerk", **SHOP)
    shop.share(supersedes=earlier_id)
    assert shop.list_holders() == OWN_PEERS
    assert [hit.state for hit in shop.api("ben").recall("parcels", kinds=["insight"]).hits] == [
        "retracted"
    ]


@pytest.mark.parametrize(("topics", "others"), [((), {"ben", "eve"}), (("local",), set())])
def test_export_publishes_all_but_local_insights(
    shop: Shop, topics: tuple[str, ...], others: set[str]
) -> None:
    """READER-6."""
    shop.configure("clerk", **SHOP, exports_insights=True)
    shop.share(topics=topics)
    assert shop.list_holders() == OWN_PEERS | others


def test_status_suggests_sharing_until_the_squad_reads_the_insights(shop: Shop) -> None:
    """READER-6."""
    shop.configure("clerk", **SHOP)
    shop.share()
    [remedy] = shop.list_remedies()
    assert "peer knowledge share --squad dev --everywhere" in remedy
    seen = shop.act("clerk", lambda turn: (turn.prompt, turn.search("parcels")), asker="ben")
    assert FACT not in repr(seen)

    share_lessons.run(shop.network.peers["kay"], {"squad": "dev", "everywhere": True})
    shop.network.run_rounds(3)
    assert shop.list_holders() == {*OWN_PEERS, "ben"}
    assert shop.list_remedies() == []
    assert FACT in shop.act("clerk", lambda turn: turn.prompt, asker="ben")


def test_declining_to_share_ends_the_suggestion(shop: Shop) -> None:
    """READER-4."""
    shop.configure("clerk", **SHOP)
    shop.share()
    share_lessons.run(shop.network.peers["kay"], {"squad": "dev", "everywhere": True, "end": True})
    shop.sync()
    assert (shop.list_remedies(), shop.list_holders()) == ([], OWN_PEERS)


def test_colleagues_other_mail_hides_no_insight_from_the_owners_turn(shop: Shop) -> None:
    """READER-2."""
    shop.configure("clerk", **SHOP)
    shop.share()
    shop.act("clerk", lambda turn: turn.ask("kay", "May I tell Ben?"), asker="ben")
    shop.network.send("ben", "all", "I am away on Monday.")
    assert FACT in shop.act("clerk", lambda turn: turn.prompt)


def test_briefing_names_the_readers_of_insights_and_of_alerts(shop: Shop) -> None:
    shop.configure("clerk", **SHOP)
    prompt = shop.act("reader", lambda turn: turn.prompt)
    assert "Your insights are read by only your owner's machines and agents." in prompt
    assert "including guests, reads your alerts" in prompt
