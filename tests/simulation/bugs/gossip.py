"""Bugs of carrying: what crosses between clusters twice, not at all, or in a wrong name."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Edit

BUGS = (
    Bug(
        "brings-what-is-known",
        "Carries what somebody else has carried there before.",
        (
            Edit(
                "peer.gossip.forward:_Forwarder.forward", "if id_ in known else", "if not id_ else"
            ),
        ),
        scenario="linked",
    ),
    Bug(
        "cursor-outlives-a-home",
        "Goes on where it was, though its other home went back in time and numbers things anew.",
        (
            Edit(
                "peer.gossip.forward:_Forwarder._queue_new_items",
                'if state.text(f"{name}:epoch") == epoch:',
                "if epoch:",
            ),
        ),
        scenario="linked",
    ),
    Bug(
        "any-key-abroad",
        "Lets others carry what is signed by a key that its author never had.",
        (Edit("peer.gossip.audit:_detect_forgery", "if state is None:", "if not author:"),),
        scenario="false-carriers",
    ),
    Bug(
        "given-is-received",
        "Gives a message for another cluster to one member who carries, and to no other one.",
        (
            Edit(
                "peer.delivery.cross_cluster:_select_bridge_and_pages",
                "tries, last = tries + 1, 0",
                "tries = tries + 1",
            ),
        ),
        scenario="mail-abroad",
    ),
    Bug(
        "any-receipt-from-abroad",
        "Takes a receipt for that of its reader, whoever signed it.",
        (
            Edit(
                "peer.delivery.cross_cluster:ingest_remote_mail",
                "is_active = _check_key(",
                "is_active = not isinstance(said, Page) or _check_key(",
            ),
        ),
        scenario="mail-abroad",
    ),
    Bug(
        "again-from-abroad",
        "Does again what comes again, since another member brought it.",
        (
            Edit(
                "peer.delivery.verify_pages:store_page",
                "if held.digest == page.digest:\n",
                "if held.digest == page.digest:\n"
                "            if header.network != peer.identity.network:\n"
                "                peer.home.db.write("
                "\"UPDATE item SET state = 'new' WHERE stream = ?\", stream.n)\n",
            ),
        ),
        scenario="mail-abroad",
    ),
)
