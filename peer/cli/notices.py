"""Bring the selected peer's notices up to date, and collect those for the steward in its home.

`peer status`, `peer attention` and `peer report` show both kinds together.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.core.clock import SystemClock
from peer.core.notice import Notice
from peer.core.shared_folder import open_share
from peer.core.text import format_count
from peer.tick.presence import fetch_presence
from peer.views.status import SIGNATURES_NOTICE_KEY, list_signature_notices
from soma_protocol.errors import HomeError, SomaError
from soma_protocol.records import replace


def fetch_updates(peer: Peer) -> None:
    """Read the changes since the last tick, which is hours ago on a machine that has just woken.

    A failure leaves the stored state, and sets `peer.warning` if tasks may be out of date.
    """
    peer.sync_tasks()
    if not peer.warning:
        with suppress(HomeError):  # An agent's sandbox can read the home, but not write to it.
            fetch_presence(peer.context)


def add_steward_notices(invocation: Invocation, notices: Iterable[Notice]) -> list[Notice]:
    """Return a peer's list of open problems, preceded by any others for this home's steward."""
    peer_notices = list(notices)
    return [
        *collect_steward_notices(invocation, [notice.key for notice in peer_notices]),
        *peer_notices,
    ]


def collect_steward_notices(invocation: Invocation, known_keys: Collection[str]) -> list[Notice]:
    """Return reminders for this home's steward: documents to sign and urgent messages.

    Args:
        invocation: Selects the home and the peer.
        known_keys: The keys of notices that are already shown, to avoid duplicates.
    """
    return [
        *([] if SIGNATURES_NOTICE_KEY in known_keys else _collect_signature_notices(invocation)),
        *_collect_mailbox_notices(invocation),
    ]


def _collect_signature_notices(invocation: Invocation) -> list[Notice]:
    """Return notices for documents that need a signature, even if there is no mailbox."""
    try:
        folder, steward = invocation.steward()
        share = open_share(steward.share, steward.name, home=invocation.home)
    except SomaError:
        return []  # This home has no usable steward.
    return list_signature_notices(folder, steward, share, SystemClock().wall_ms())


def _collect_mailbox_notices(invocation: Invocation) -> list[Notice]:
    """Return one notice that points to the steward's mailbox if it has urgent notices."""
    try:
        mailbox = invocation.find_approval_identity()
        if mailbox[0] == invocation.identity()[0]:
            return []
        with Peer(*mailbox) as mailbox_peer:
            notices = mailbox_peer.notices()
    except SomaError:
        return []  # The selected peer's own notices are still shown.
    urgent = [
        notice
        for notice in notices
        if notice.level == "human" and notice.key != SIGNATURES_NOTICE_KEY
    ]
    text = (
        f"{format_count(len(urgent), 'issue needs', 'issues need')} the attention of "
        f"{mailbox_peer.name}"
    )
    remedy = f"`peer attention --as {mailbox_peer.name}`"
    return [replace(notice, key="steward", text=text, remedy=remedy) for notice in urgent[:1]]
