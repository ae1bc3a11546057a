"""What stands under a page's name in my own outbox and is no page of mine: it goes, and is told.

Rules: only its owner may clear a folder, and it must, for every reader would list and read it again
at every tick. A page that my key signed for this very place stays, although this home may not know
it: a life that was lost with a backup promised it. Nothing goes unseen: the bytes are quarantined.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.governance.authorization import get_authorization
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareError,
    SpecialFileError,
)
from soma_protocol.page import (
    ALL,
    Page,
    PageHeader,
    erase_items,
    list_erased_hashes,
    verify_page,
    verify_page_allowing_erasures,
)
from soma_registry import outbox
from soma_registry.layout import PageName


def remove_if_foreign_page(
    peer: Context, recipient: str | None, name: PageName, report: TickReport
) -> bool | None:
    """Remove a file that is no page of mine for this place: whether it is one (None: who knows).

    `to` is a bare name, None for the feed.
    """
    path = outbox.page_path(recipient, name)
    data = b""
    try:
        data = outbox.read_page(peer.share, recipient, name)
        # In the own feed a null is what another life of mine took back.
        page = (verify_page if recipient is not None else verify_page_allowing_erasures)(
            data, peer.identity.network
        )
        _verify_own_page(peer, recipient, name, page.header)
        if recipient is None:
            _apply_own_erasures(peer, name, page, data)
        return True
    except MissingError:
        return False
    except (OversizedError, SpecialFileError) as error:
        rule = RuleError("PAGE-13", str(error))
    except ShareError:
        return None  # who cannot look must not remove
    except RuleError as error:
        rule = error
    with peer.home.transaction(durable=False):
        tick = peer.home.state.get_int("tick")
        quarantine = peer.home.quarantine
        now = peer.clock.wall_ms()
        if quarantine.add_unless_incomplete(path, data, rule, tick, now, peer.address) is None:
            return None
    report.quarantined += 1
    report.problems.append(f"{path} is none of mine and goes: {rule}")
    try:
        outbox.remove_page(peer.share, recipient, name)
    except ShareError as fault:
        report.problems.append(f"{path} cannot be removed: {fault}")
        return None
    return False


def _apply_own_erasures(peer: Context, name: PageName, page: Page, data: bytes) -> None:
    """What another life of mine took back I take back, too, and offer its pages without that."""
    erasures = peer.home.erasures
    if fresh := set(list_erased_hashes(page)) - erasures.get_erased_hashes(peer.address):
        with peer.home.transaction():
            erasures.erase(peer.address, fresh, peer.home.state.age_days, is_local=True)
    gone = erasures.get_erased_hashes(peer.address).intersection(page.header.items)
    if gone and (bare := erase_items(data, peer.address, gone)) != data:
        outbox.publish_page(peer.share, None, name, bare)


def _verify_own_page(
    peer: Context, recipient: str | None, name: PageName, header: PageHeader
) -> None:
    audience = ALL if recipient is None else peer.full_address(recipient)
    place = (header.author, header.epoch[:8], header.seq, header.audience)
    if place != (peer.address, name.epoch8, name.seq, audience):
        raise RuleError("PAGE-10", f"page {header.seq} of {header.author} lies under another name")
    member = get_authorization(peer).member
    state = None if member is None else member.get_key_state(header.key)
    if state is None:
        raise RuleError("PAGE-11", f"no steward admitted {header.author} with this key")
    if state == "compromised":
        raise RuleError("PAGE-12", "signed with an earlier key of this name that counts no more")
