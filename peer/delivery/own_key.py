"""My own key: which one signs now, and whether I am the only one who signs with it.

A peer that asked for a new key (`peer.membership.join.rekey`) goes on under the old one until the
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
from peer.governance.in_force import authorization
from peer.storage import Home
from peer.storage.paths import home_of, read_identity, save_identity
from protocol import limits
from protocol.errors import (
    HomeError,
    HumanNeededError,
    MissingError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    SpecialFileError,
)
from protocol.page import ALL, open_signed
from protocol.records import replace
from protocol.signing import Signer, fingerprint, show_fingerprint
from registry import inbox, layout, outbox, peer_folder
from registry.layout import PageName

# All that a feed offers: what stands there is of the old key, and its heads are not said any more.
PUBLISHED_AGAIN_DAYS = 90
LINK_BEGAN = "link-began:"  # then a cluster: my newest item before the link with it stood
# Then a cluster, of whose network it has the root: I am to carry from there, and wait for a yes.
LINKED = "linked:"


def keep_up(peer: Context) -> None:
    """Sign with the key that the home says, whatever process changed it."""
    key = peer.home.state.text("key")
    if key is None or key == peer.signer.key:
        return
    if peer.next_signer is not None and peer.next_signer.key == key:
        _sign_with(peer, peer.next_signer)
    elif peer.folder is not None:
        _sign_with(peer, keys.find_key(peer.folder, key))
    else:
        raise HomeError(f"the key {key[:8]}… that this peer changed to is gone")


def is_change_due(peer: Context) -> bool:
    """Whether the stewards made the key that I asked for a member's."""
    asked = asked_key(peer)
    member = None if asked is None else authorization(peer).find(peer.name)
    return asked is not None and member is not None and member.state_of(asked.key) == "active"


def asked_key(peer: Context) -> Signer | None:
    """The key to which this peer asked to change, if it did."""
    if peer.next_signer is None and peer.folder is not None:
        peer.next_signer = keys.load_next(peer.folder)  # asked for since this process began
    return peer.next_signer


def admission(peer: Context) -> str:
    """What a steward types to admit me, with the key that my card shows."""
    shown = show_fingerprint(fingerprint((asked_key(peer) or peer.signer).public))
    links = [link_options(peer, source) for source in peer.home.state.flags(LINKED)[:1]]
    known = authorization(peer).find(peer.name)
    again = " --rekey" if known is not None and known.active else ""
    return f"peer admit {peer.name}{again}{''.join(links)} --fingerprint {shown}"


def link_options(peer: Context, source: str) -> str:
    """What a steward adds for who is to carry from a cluster."""
    root = peer.home.state.text(LINKED + source)
    return f" --link {source}" + (f" --root {root}" if root else "")


def change(peer: Context) -> None:
    """Go on under the next key, in a new epoch; whoever calls has the lock and knows it is due."""
    from peer.delivery.own_epochs import begin_epoch, known_epochs

    assert peer.next_signer is not None
    former, signer = peer.identity, peer.next_signer
    # Of the new key nothing lies there, unless this home is a copy from before the change.
    lives = known_epochs(peer.share, former, [signer.key])
    begin_epoch(
        peer.home, lives, peer.clock, peer.entropy,
        key=signer.key, published_days=PUBLISHED_AGAIN_DAYS,
    )  # fmt: skip
    _sign_with(peer, signer)


def change_alone(peer: Context) -> bool:
    """The same outside a tick: whether it could be done; where a tick runs, that one does it."""
    from peer.core import lock

    with lock.held(peer.folder) as mine, peer.home.db.glance():  # at what is so under the lock
        if mine:
            keep_up(peer)
            if is_change_due(peer):
                change(peer)
        return authorization(peer).member is not None


def settle(peer: Context) -> None:
    """Let the files of the home follow what the database says; whoever calls has the lock."""
    if not peer.home.state.number("unsettled"):
        return
    if peer.folder is not None:
        keys.settle_next(peer.folder, peer.signer.key)
        known = read_identity(peer.folder)  # it may name another place than this process uses
        home = home_of(peer.folder)
        save_identity(home, "peers", replace(known, key=peer.signer.key))
    with peer.home.transaction():
        peer.home.state.forget("unsettled")


def _sign_with(peer: Context, signer: Signer) -> None:
    peer.signer, peer.next_signer = signer, None
    peer.identity = replace(peer.identity, key=signer.key)
    peer.home.documents.derive_again()


# What stands there is no document of mine; any other fault of the drive proves nothing, and is
# raised: whoever cannot look must not sign.
NOT_MINE = (MissingError, OversizedError, SpecialFileError, ShareDeniedError)
suspects_max = 64
Fetch = Callable[[PageName], bytes]
_MEND = "stop the other copy of this home if there is one, then run `peer repair`"
_DECIDE = "tell a steward, who runs any command that signs, then run `peer tick` again"


def mend_of(home: Home) -> str:
    """How a peer that paused itself comes back."""
    return _DECIDE if home.state.number("code") else _MEND


def check_paused(peer: Context) -> None:
    """HumanNeededError where this home paused itself earlier, has left or has moved."""
    check_moved(peer)
    found = peer.home.state.some("paused", "left")
    if not found:
        return
    if "left" in found:
        raise HumanNeededError(
            f"{peer.name} has left the network; to come back run"
            f" `peer join {quote(peer.identity.share)} --name {peer.name}`"
        )
    if "paused" in found:
        raise HumanNeededError(f"{found['paused']}; {mend_of(peer.home)}")


def check_moved(peer: Context) -> None:
    """HumanNeededError where the peer went on elsewhere, and the key that signs is the present one.

    Asked again wherever a number is taken.
    """
    keep_up(peer)
    if peer.home.state.text("moved") is not None:
        raise HumanNeededError(
            f"{peer.name} has moved: it was exported, and goes on where that file is imported;"
            " should the file be lost, run `peer export` again, or `peer repair` to stay here"
        )


def check_code(peer: Context) -> None:
    """Whoever joined with a code shares its key with all who saw that: look whether one came.

    Then this home signs nothing more but a card that takes its own wish for a key back, by which a
    steward's program sees that there are two (`peer.stewards.invitations`).
    """
    if not peer.home.state.number("code"):
        return
    from peer.delivery.card import place_card
    from protocol.self_signed import open_card, predecessor

    asked, mine = asked_key(peer), peer.signer.key
    try:
        data = peer_folder.fetch_card(peer.share, peer.name)
        card = open_card(data, peer.identity.network, peer.name, peer.identity.cluster)
    except (RuleError, *NOT_MINE):
        card = None
    if card is not None and asked is not None and card.key == asked.key:
        return
    is_rival = card is not None and mine in (card.key, predecessor(card))
    if is_rival:
        _pause_code(peer)
    place_card(peer.identity, peer.share, peer.signer, peer.clock, asked)


def _pause_code(peer: Context) -> None:
    from peer.delivery.card import place_card

    place_card(peer.identity, peer.share, peer.signer, peer.clock, None)
    why = f"somebody else has joined with the code of {peer.name}, too"
    with peer.home.transaction():
        peer.home.state.put("paused", why)
        peer.home.concerns.open("paused", "human", why, _DECIDE, peer.clock.wall_ms())
    check_paused(peer)


def hear_decision(peer: Context) -> None:
    """Who paused because two came with one code goes on when that code's key counts no more.

    It asks for the key that nobody else has; a steward who compares fingerprints admits it.
    """
    state = peer.home.state
    if not state.number("code") or state.text("paused") is None:
        return
    member = authorization(peer).find(peer.name)
    if member is not None and member.state_of(peer.signer.key) == "active":
        return
    from peer.delivery.card import place_card

    place_card(peer.identity, peer.share, peer.signer, peer.clock, asked_key(peer))
    with peer.home.transaction():
        state.forget("paused")
        peer.home.concerns.resolve("paused", peer.clock.wall_ms())


def check_heartbeat(peer: Context) -> None:
    """Compare the heartbeat in the shared folder with my counters."""
    path = layout.heartbeat(peer.name)
    try:
        data = peer.share.read(path, limits.document_bytes_max)
    except NOT_MINE:
        return
    if data == peer.home.state.data("beat"):
        return
    from protocol.self_signed import open_heartbeat

    try:
        beat = open_heartbeat(data, peer.identity.network, peer.address)
    except RuleError:
        return  # a forgery; it is overwritten by the next beat
    state = peer.home.state
    if beat.key != peer.signer.key:
        return
    if state.number("code") and beat.epoch not in (state.epoch, *state.earlier_epochs):
        _pause_code(peer)
    newer = beat.epoch == state.epoch and beat.seq > state.number("beat_seq")
    # A twin that was repaired has moved on: its epoch says that mine is over.
    if newer or state.epoch in beat.earlier_epochs:
        pause(peer, f"heartbeat {beat.seq}")


def check_feed(peer: Context) -> None:
    """Compare the pages in my feed with my counter."""
    pages = outbox.own_pages(peer.share, peer.name, None, by_this_life(peer)).sizes
    _check_pages(peer, ALL, pages, _own_reader(peer, None))


def by_this_life(peer: Context) -> Callable[[PageName], bool]:
    """Whether a page claims to be of my present epoch: those are looked at before others."""
    epoch8 = peer.home.state.epoch[:8]
    return lambda page: page.epoch8 == epoch8


def check_messages(peer: Context, to: str, names: Iterable[PageName]) -> None:
    """Compare my messages in an inbox, as just listed, with my counter."""

    def fetch(page: PageName) -> bytes:
        return inbox.fetch(peer.share, to, page)

    _check_pages(peer, peer.full(to), names, fetch)


def check_mail(peer: Context, to: str, names: Iterable[PageName]) -> None:
    """Compare my messages in my own outbox, as just listed, with my counter."""
    _check_pages(peer, peer.full(to), names, _own_reader(peer, to))


def _own_reader(peer: Context, to: str | None) -> Fetch:
    return lambda page: outbox.fetch(peer.share, to, page)


def _check_pages(peer: Context, audience: str, names: Iterable[PageName], fetch: Fetch) -> None:
    epoch = peer.home.state.epoch
    mine = [p for p in names if p.author == peer.name and p.epoch8 == epoch[:8]]
    counter = peer.home.sent.position(epoch, audience)
    suspects = sorted(name for name in mine if name.seq > counter)
    for name in _some(suspects, peer.home.state.number("tick")):
        try:
            header = open_signed(fetch(name), peer.identity.network)
        except (RuleError, *NOT_MINE):
            continue  # whoever put it there could not sign it
        if (header.key, header.epoch, header.audience) != (peer.signer.key, epoch, audience):
            continue
        if header.seq > peer.home.sent.position(epoch, audience):
            pause(peer, f"page {header.seq} to {audience}")


def _some(suspects: list[PageName], tick: int) -> list[PageName]:
    """As many as are read at once: where another me went on from my counter, and some in turn.

    True ones are few, and one of them is enough; a crowd is junk.
    """
    some, rest = suspects[:suspects_max], suspects[suspects_max:]
    start = tick * suspects_max % max(len(rest), 1)
    return [*some, *(rest[start:] + rest[:start])[:suspects_max]]


def pause(peer: Context, what: str) -> None:
    """Sign nothing more from this home until a person has looked; raises HumanNeededError."""
    why = f"{what} is signed with this peer's key, but not by this home: a copy of it seems to run"
    with peer.home.transaction():
        peer.home.state.put("paused", why)
        peer.home.concerns.open("paused", "human", why, _MEND, peer.clock.wall_ms())
    check_paused(peer)


def lost_key(peer: Context) -> tuple[str, str] | None:
    """What a person should know, and do, where the key of this home counts no more."""
    known = authorization(peer).find(peer.name)
    state = None if known is None else known.state_of(peer.signer.key)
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
