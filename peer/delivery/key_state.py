"""My own key: which one signs now, and whether I am the only one who signs with it.

A peer that asked for a new key (`peer.membership.join.request_new_key`) goes on under the old one until the
roster in force calls the new one active. Then it changes, in one transaction: the new key, a new
epoch under it, everything that no receipt covers waiting again. The database says which key that
is; the files follow. Whoever takes a number asks again in the same transaction, for another process
may have changed the key meanwhile: no stream and no epoch is ever of two keys.

A heartbeat, feed page or message that my key signed in my current epoch, with a number this home
never gave out, proves a restored backup or a running twin. The peer pauses before it signs anything
more; `peer repair` begins a new epoch. The document is read first and the counters after, because
another process of this identity may move them meanwhile. What only others say about my counters
proves nothing here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from shlex import quote

from peer.core import keys
from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.storage import Home
from peer.storage.paths import get_home_root, read_identity, save_identity
from soma_protocol import limits
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
    MissingError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    SpecialFileError,
)
from soma_protocol.page import ALL, verify_page_header
from soma_protocol.records import replace
from soma_protocol.signing import Signer, compute_fingerprint, format_fingerprint
from soma_registry import inbox, layout, outbox, peer_folder
from soma_registry.layout import PageName

# All that a feed offers: what stands there is of the old key, and its heads are not said any more.
REPUBLISH_DAYS = 90
LINK_STARTED_PREFIX = "link-began:"  # then a cluster: my newest item before the link with it stood
# Then a cluster, of whose network it has the root: I am to carry from there, and wait for a yes.
PENDING_LINK_PREFIX = "linked:"


def reload_signing_key(peer: Context) -> None:
    """Sign with the key that the home says, whatever process changed it."""
    key = peer.home.state.get_text("key")
    if key is None or key == peer.signer.key:
        return
    if peer.next_signer is not None and peer.next_signer.key == key:
        _switch_signer(peer, peer.next_signer)
    elif peer.folder is not None:
        _switch_signer(peer, keys.find_key(peer.folder, key))
    else:
        raise HomeError(f"the key {key[:8]}… that this peer changed to is gone")


def is_rotation_due(peer: Context) -> bool:
    """Whether the stewards made the key that I asked for a member's."""
    asked = load_pending_key(peer)
    member = None if asked is None else get_authorization(peer).find_member(peer.name)
    return asked is not None and member is not None and member.get_key_state(asked.key) == "active"


def load_pending_key(peer: Context) -> Signer | None:
    """The key to which this peer asked to change, if it did."""
    if peer.next_signer is None and peer.folder is not None:
        peer.next_signer = keys.load_next_key(peer.folder)  # asked for since this process began
    return peer.next_signer


def format_admit_command(peer: Context) -> str:
    """What a steward types to admit me, with the key that my card shows."""
    shown = format_fingerprint(compute_fingerprint((load_pending_key(peer) or peer.signer).public))
    links = [
        format_link_options(peer, source)
        for source in peer.home.state.list_suffixes(PENDING_LINK_PREFIX)[:1]
    ]
    known = get_authorization(peer).find_member(peer.name)
    again = " --rekey" if known is not None and known.active else ""
    return f"peer admit {peer.name}{again}{''.join(links)} --fingerprint {shown}"


def format_link_options(peer: Context, source: str) -> str:
    """What a steward adds for who is to carry from a cluster."""
    root = peer.home.state.get_text(PENDING_LINK_PREFIX + source)
    return f" --link {source}" + (f" --root {root}" if root else "")


def rotate_key(peer: Context) -> None:
    """Go on under the next key, in a new epoch; whoever calls has the lock and knows it is due."""
    from peer.delivery.local_epochs import load_epoch_history, start_new_epoch

    assert peer.next_signer is not None
    former = peer.identity
    signer = peer.next_signer
    # Of the new key nothing lies there, unless this home is a copy from before the change.
    lives = load_epoch_history(peer.share, former, [signer.key])
    start_new_epoch(
        peer.home,
        lives,
        peer.clock,
        peer.entropy,
        key=signer.key,
        republish_days=REPUBLISH_DAYS,
    )
    _switch_signer(peer, signer)


def try_rotate_key(peer: Context) -> bool:
    """The same outside a tick: whether it could be done; where a tick runs, that one does it."""
    from peer.core import lock

    with (
        lock.try_acquire(peer.folder) as mine,
        peer.home.db.pin_data_version(),
    ):  # at what is so under the lock
        if mine:
            reload_signing_key(peer)
            if is_rotation_due(peer):
                rotate_key(peer)
        return get_authorization(peer).member is not None


def finish_key_rotation(peer: Context) -> None:
    """Let the files of the home follow what the database says; whoever calls has the lock."""
    if not peer.home.state.get_int("unsettled"):
        return
    if peer.folder is not None:
        keys.complete_key_rotation(peer.folder, peer.signer.key)
        known = read_identity(peer.folder)  # it may name another place than this process uses
        home = get_home_root(peer.folder)
        save_identity(home, "peers", replace(known, key=peer.signer.key))
    with peer.home.transaction():
        peer.home.state.delete("unsettled")


def _switch_signer(peer: Context, signer: Signer) -> None:
    peer.signer = signer
    peer.next_signer = None
    peer.identity = replace(peer.identity, key=signer.key)
    peer.home.documents.invalidate_derived()


# What stands there is no document of mine; any other fault of the drive proves nothing, and is
# raised: whoever cannot look must not sign.
NOT_A_DOCUMENT_ERRORS = (MissingError, OversizedError, SpecialFileError, ShareDeniedError)
MAX_SUSPECT_PAGES = 64
PageFetcher = Callable[[PageName], bytes]
_CLONE_FIX = "stop the other copy of this home if there is one, then run `peer repair`"
_SHARED_INVITATION_FIX = (
    "tell a steward, who runs any command that signs, then run `peer tick` again"
)


def describe_pause_fix(home: Home) -> str:
    """How a peer that paused itself comes back."""
    return _SHARED_INVITATION_FIX if home.state.get_int("code") else _CLONE_FIX


def require_not_paused(peer: Context) -> None:
    """HumanNeededError where this home paused itself earlier, has left or has moved."""
    require_not_exported(peer)
    found = peer.home.state.get_many("paused", "left")
    if not found:
        return
    if "left" in found:
        raise HumanNeededError(
            f"{peer.name} has left the network; to come back run"
            f" `peer join {quote(peer.identity.share)} --name {peer.name}`"
        )
    if "paused" in found:
        raise HumanNeededError(f"{found['paused']}; {describe_pause_fix(peer.home)}")


def require_not_exported(peer: Context) -> None:
    """HumanNeededError where the peer went on elsewhere, and the key that signs is the present one.

    Asked again wherever a number is taken.
    """
    reload_signing_key(peer)
    if peer.home.state.get_text("moved") is not None:
        raise HumanNeededError(
            f"{peer.name} has moved: it was exported, and goes on where that file is imported;"
            " should the file be lost, run `peer export` again, or `peer repair` to stay here"
        )


def detect_invitation_reuse(peer: Context) -> None:
    """Whoever joined with a code shares its key with all who saw that: look whether one came.

    Then this home signs nothing more but a card that takes its own wish for a key back, by which a
    steward's program sees that there are two (`peer.stewards.invitations`).
    """
    if not peer.home.state.get_int("code"):
        return
    from peer.delivery.card import publish_card
    from soma_protocol.peer_documents import find_predecessor_key, verify_card

    asked = load_pending_key(peer)
    mine = peer.signer.key
    try:
        data = peer_folder.fetch_card(peer.share, peer.name)
        card = verify_card(data, peer.identity.network, peer.name, peer.identity.cluster)
    except (RuleError, *NOT_A_DOCUMENT_ERRORS):
        card = None
    if card is not None and asked is not None and card.key == asked.key:
        return
    is_rival = card is not None and mine in (card.key, find_predecessor_key(card))
    if is_rival:
        _pause_for_invitation_reuse(peer)
    publish_card(peer.identity, peer.share, peer.signer, peer.clock, asked)


def _pause_for_invitation_reuse(peer: Context) -> None:
    from peer.delivery.card import publish_card

    publish_card(peer.identity, peer.share, peer.signer, peer.clock, None)
    why = f"somebody else has joined with the code of {peer.name}, too"
    with peer.home.transaction():
        peer.home.state.put("paused", why)
        peer.home.notices.open("paused", "human", why, _SHARED_INVITATION_FIX, peer.clock.wall_ms())
    require_not_paused(peer)


def resume_if_invitation_revoked(peer: Context) -> None:
    """Who paused because two came with one code goes on when that code's key counts no more.

    It asks for the key that nobody else has; a steward who compares fingerprints admits it.
    """
    state = peer.home.state
    if not state.get_int("code") or state.get_text("paused") is None:
        return
    member = get_authorization(peer).find_member(peer.name)
    if member is not None and member.get_key_state(peer.signer.key) == "active":
        return
    from peer.delivery.card import publish_card

    publish_card(peer.identity, peer.share, peer.signer, peer.clock, load_pending_key(peer))
    with peer.home.transaction():
        state.delete("paused")
        peer.home.notices.resolve("paused", peer.clock.wall_ms())


def detect_clone_in_heartbeat(peer: Context) -> None:
    """Compare the heartbeat in the shared folder with my counters."""
    path = layout.heartbeat_path(peer.name)
    try:
        data = peer.share.read(path, limits.document_bytes_max)
    except NOT_A_DOCUMENT_ERRORS:
        return
    if data == peer.home.state.get_bytes("beat"):
        return
    from soma_protocol.peer_documents import verify_heartbeat

    try:
        beat = verify_heartbeat(data, peer.identity.network, peer.address)
    except RuleError:
        return  # a forgery; it is overwritten by the next beat
    state = peer.home.state
    if beat.key != peer.signer.key:
        return
    if state.get_int("code") and beat.epoch not in (state.epoch, *state.earlier_epochs):
        _pause_for_invitation_reuse(peer)
    newer = beat.epoch == state.epoch and beat.seq > state.get_int("beat_seq")
    # A twin that was repaired has moved on: its epoch says that mine is over.
    if newer or state.epoch in beat.earlier_epochs:
        pause_for_clone(peer, f"heartbeat {beat.seq}")


def detect_clone_in_feed(peer: Context) -> None:
    """Compare the pages in my feed with my counter."""
    pages = outbox.list_own_pages(
        peer.share, peer.name, None, build_current_epoch_filter(peer)
    ).sizes
    _detect_clone_in_pages(peer, ALL, pages, _make_outbox_fetcher(peer, None))


def build_current_epoch_filter(peer: Context) -> Callable[[PageName], bool]:
    """Whether a page claims to be of my present epoch: those are looked at before others."""
    epoch8 = peer.home.state.epoch[:8]
    return lambda page: page.epoch8 == epoch8


def detect_clone_in_inbox(peer: Context, recipient: str, names: Iterable[PageName]) -> None:
    """Compare my messages in an inbox, as just listed, with my counter."""

    def fetch(page: PageName) -> bytes:
        return inbox.read_page(peer.share, recipient, page)

    _detect_clone_in_pages(peer, peer.full_address(recipient), names, fetch)


def detect_clone_in_outbox(peer: Context, recipient: str, names: Iterable[PageName]) -> None:
    """Compare my messages in my own outbox, as just listed, with my counter."""
    _detect_clone_in_pages(
        peer, peer.full_address(recipient), names, _make_outbox_fetcher(peer, recipient)
    )


def _make_outbox_fetcher(peer: Context, recipient: str | None) -> PageFetcher:
    return lambda page: outbox.read_page(peer.share, recipient, page)


def _detect_clone_in_pages(
    peer: Context, audience: str, names: Iterable[PageName], fetch: PageFetcher
) -> None:
    epoch = peer.home.state.epoch
    mine = [p for p in names if p.author == peer.name and p.epoch8 == epoch[:8]]
    counter = peer.home.sent.get_last_seq(epoch, audience)
    suspects = sorted(name for name in mine if name.seq > counter)
    for name in _sample_suspects(suspects, peer.home.state.get_int("tick")):
        try:
            header = verify_page_header(fetch(name), peer.identity.network)
        except (RuleError, *NOT_A_DOCUMENT_ERRORS):
            continue  # whoever put it there could not sign it
        if (header.key, header.epoch, header.audience) != (peer.signer.key, epoch, audience):
            continue
        if header.seq > peer.home.sent.get_last_seq(epoch, audience):
            pause_for_clone(peer, f"page {header.seq} to {audience}")


def _sample_suspects(suspects: list[PageName], tick: int) -> list[PageName]:
    """As many as are read at once: where another me went on from my counter, and some in turn.

    True ones are few, and one of them is enough; a crowd is junk.
    """
    some = suspects[:MAX_SUSPECT_PAGES]
    rest = suspects[MAX_SUSPECT_PAGES:]
    start = tick * MAX_SUSPECT_PAGES % max(len(rest), 1)
    return [*some, *(rest[start:] + rest[:start])[:MAX_SUSPECT_PAGES]]


def pause_for_clone(peer: Context, evidence: str) -> None:
    """Sign nothing more from this home until a person has looked; raises HumanNeededError."""
    why = f"{evidence} is signed with this peer's key, but not by this home: a copy of it seems to run"
    with peer.home.transaction():
        peer.home.state.put("paused", why)
        peer.home.notices.open("paused", "human", why, _CLONE_FIX, peer.clock.wall_ms())
    require_not_paused(peer)


def describe_revoked_key(peer: Context) -> tuple[str, str] | None:
    """What a person should know, and do, where the key of this home counts no more."""
    known = get_authorization(peer).find_member(peer.name)
    state = None if known is None else known.get_key_state(peer.signer.key)
    if known is None or state in (None, "active"):
        return None
    mend = (
        f"run `peer rekey --as {peer.name}`, and a steward `peer admit {peer.name} --rekey` with"
        " the fingerprint that it shows"
    )
    if known.active:
        said = f"the key of this home is {state}, and {peer.name} has got another one"
        return said, f"go on with the home that has it, or {mend}"
    return f"the key of this home is {state}, as a steward said", mend
