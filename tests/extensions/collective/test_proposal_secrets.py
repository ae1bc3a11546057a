"""Proposals are screened for secrets like other items."""

from __future__ import annotations

import pytest

from peer.extensions.collective.wire.voting import Proposal
from peer.kernel.mail.send import send_items
from soma_protocol.errors import SecretError
from tests.support.network import make_network


def test_proposal_with_a_secret_is_refused_without_repeating_it() -> None:
    """SECRET-1."""
    token = "ghp_" + "a1B2c3D4e5F6" * 3
    body = Proposal(key="token", roster=1, version=1, value=token)
    with pytest.raises(SecretError) as caught:
        send_items(make_network().peers["core"], ["all"], [body])
    assert token not in str(caught.value)
