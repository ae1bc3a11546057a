"""The views that two people have of each other after one has joined or left."""

from __future__ import annotations

from peer.bus.mail import wake_report
from peer.interfaces.formatting.status import format_status
from peer.interfaces.views.status import build_status
from peer.membership.join import leave_network
from soma_protocol.records import replace
from tests.support.network import make_network, make_trusting_network


def test_status_of_the_only_invited_peer_names_the_steward() -> None:
    status = replace(build_status(make_network("core").peers["core"]), stewards=("inviter",))
    assert any("inviter" in line for line in format_status(status))


def test_message_to_a_peer_that_has_left_says_so() -> None:
    network = make_trusting_network("core", "scout")
    leave_network(network.peers["scout"])
    assert wake_report.predict_reason(network.peers["core"], "scout", "") == "left"
