"""Tests for the size limits of insight explanations."""

from __future__ import annotations

from peer.home.storage import create_home
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.models import MAX_SUMMARY_CHARS
from peer.knowledge.insights.provenance import MAX_LISTED_ITEMS, Provenance
from soma_protocol.messages import Body, Dispute, Endorsement, Insight, ItemHead, build_item
from tests.support import homes
from tests.support.network import SeededEntropy

LOCAL_ADDRESS = "core@lab.eu"
MANY = MAX_LISTED_ITEMS + 7


def test_insight_provenance_report_truncates_long_lists_and_counts_omitted_rows() -> None:
    """KNOW-7."""
    home = create_home(":memory:", SeededEntropy("explaining").random_bytes)
    bodies: list[Body] = [
        *((Endorsement() if index % 2 else Dispute(reason="no")) for index in range(MANY)),
    ]
    head = ItemHead(author=LOCAL_ADDRESS, kind="insight", salt="a" * 26, at=1)
    insight = build_item(head, Insight(text="copper conducts"))
    long_text = "so " * MAX_SUMMARY_CHARS
    others: list[Body] = [
        Insight(text=long_text, supersedes=(insight.id,)),
        Insight(text=long_text, derived_from=(insight.id,)),
    ]
    with home.transaction():
        homes.add_knowledge(home, insight, "all", (), 0)
        for index, body in enumerate(bodies + others * MANY):
            author = f"p{index}@lab.eu"
            re = insight.id if index < MANY else None
            item = build_item(
                ItemHead(author=author, kind=body.kind, salt=f"{index:026}", at=2, re=re), body
            )
            homes.add_knowledge(home, item, "all", (), 0)
    row = Provenance(Beliefs(home, LOCAL_ADDRESS, 3)).explain_insight(insight.id)
    assert [len(getattr(row, name)) for name in ("opinions", "replaced_by", "derived")] == [
        MAX_LISTED_ITEMS + 1,
        MAX_LISTED_ITEMS,
        MAX_LISTED_ITEMS,
    ]
    assert row.opinions[0]["link"] == "asserts"
    assert row.omitted == {"opinions": MANY + 7, "replaced_by": 7, "derived": 7}
    assert {len(entry["text"]) for entry in row.derived + row.replaced_by} == {MAX_SUMMARY_CHARS}
