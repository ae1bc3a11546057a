"""Tests for the steward's choice of the links whose insights enter turns on reputation."""

from __future__ import annotations

from peer.governance.authorization import get_authorization
from peer.governance.remote_members import list_open_links
from peer.stewards.admission import unlink_cluster
from tests.support.links import make_linked_clusters


def test_link_without_the_endorsement_field_is_open_until_it_is_removed() -> None:
    """LINK-32, FORMAT-4."""
    lab, _ = make_linked_clusters("lab", "plant")
    assert list_open_links(get_authorization(lab.peers["core"]).roster) == {"plant"}
    unlink_cluster(lab.signing, "plant")
    lab.run_rounds(1)
    assert not list_open_links(get_authorization(lab.peers["core"]).roster)
