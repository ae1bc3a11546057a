"""What somebody does who can write the drive and has no key that counts."""

from __future__ import annotations

from functools import partial

from peer.simulation.chance import Chance
from peer.simulation.drive import peek
from peer.simulation.faults import fault
from peer.simulation.faults.drive import troubled
from peer.simulation.faults.files import (
    by_kind,
    kind_of,
    mend_documents,
    mended_later,
    pick,
    put,
    put_back,
    spans,
    store_of,
    take,
)
from peer.simulation.faults.forgeries import (
    FoundFile,
    at_another_name,
    card_by,
    changed,
    item_by,
    order_by,
    page_by,
    resigned,
    roster_by,
    ruling_by,
    said_otherwise,
)
from peer.simulation.instance import Instance
from peer.simulation.world import World
from protocol import canonical
from protocol.errors import ShareError
from protocol.messages import Body, Insight, Note, Question
from protocol.signing import Signer
from registry import layout
from registry.layout import PageName
from registry.memory import MemoryShare


@fault
def forge(world: World, who: Instance, chance: Chance) -> str | None:
    """An outsider writes pages, receipts, heartbeats, cards and orders in others' names."""
    signer = Signer(chance.draw(32))
    how = chance.below(8)
    if how < 3:
        return _forged_file(world, who, chance, signer)
    if how < 6:
        return _forged_page(world, who, chance, signer)
    if how == 6:
        path, data = order_by(world, signer, chance, who)
    else:
        path, data = roster_by(world, signer, 2 + chance.below(40))
    store = store_of(world, who)
    if not put(world, store, path, data):
        return None
    # It stays a nuisance until a person clears it away.
    world.until(spans(world, chance, 8), lambda: _clear(world, path, data))
    return f"{path}, signed by nobody"


def _forged_file(world: World, who: Instance, chance: Chance, signer: Signer) -> str | None:
    found = pick(world, who, chance)
    if found is None:
        return None
    path, data = found
    how = chance.below(3)
    if how == 2:
        other = changed(data, chance)
        forged, word = other if other is not None else (None, "")
        text = f"with another {word}"
    else:
        lie = changed(data, chance) if chance.hits(500) else None
        forged = resigned(data if lie is None else lie[0], signer, own_name=how == 0)
        text = "signed by another key" if how == 0 else "under a signature of somebody else"
    if forged is None or forged == data:
        return None
    put(world, store_of(world, who), path, forged)
    mended_later(world, chance, path)
    return f"{path} {text}"


def _forged_page(world: World, who: Instance, chance: Chance, signer: Signer) -> str | None:
    """A page in the name of `who`, to a neighbour's inbox or into its own feed."""
    others = [one for one in world.active() if one is not who]
    if not others:
        return None
    reader, home = chance.pick(others), who.home
    audience = chance.pick((reader.identity.address, "all"))
    epoch = home.state.epoch if chance.hits(700) else canonical.b32(chance.draw(16))
    last = home.sent.position(epoch, audience)
    seq = max(1, last + chance.pick((-1, 0, 1, 1, 2)))
    words = f"not by {who.name}"
    bodies: tuple[Body, ...] = (
        Note(text=words),
        Question(text=words, topics=("tin",)),
        Insight(text=words),
    )
    at = who.clock.wall_ms()
    item = item_by(who.identity.address, chance.pick(bodies), chance, at)
    data = page_by(world, signer, (who.identity.address, epoch, audience, seq), [item])
    if chance.hits(500):
        data = resigned(data, signer, own_name=False) or data
    page = PageName(who.name, epoch[:8], seq)
    path = f"{layout.inbox(reader.name)}/{layout.message_file(page)}"
    if audience == "all":
        path = f"{layout.feed(who.name)}/{layout.page_file(page)}"
    if not put(world, store_of(world, who), path, data):
        return None
    return f"{path}, not by {who.name}"


def _clear(world: World, path: str, data: bytes) -> None:
    for store in (world.drive.store, *world.drive.sides):
        if peek(store, path) == data:
            take(world, store, path)


@fault
def foreign_card(world: World, who: Instance, chance: Chance) -> str | None:
    """A card with an outsider's key stands in the place of somebody's card, or of nobody's.

    Whoever admits by the fingerprint that the owner told is not taken in.
    """
    names = [one.name for one in world.active()]
    waiting = [one.name for one in world.active() if not one.home.state.number("beat_seq")]
    name = chance.pick(waiting) if waiting else chance.pick([*names, "mallory"])
    data = card_by(world, Signer(chance.draw(32)), name)
    if not put(world, store_of(world, who), layout.card(name), data):
        return None
    return f"a foreign card of {name}"


@fault
def usurp(world: World, who: Instance, chance: Chance) -> str | None:
    """Agents sign as stewards: delegations, revocations, roots, decisions; and replay theirs.

    One file: from what anybody can read, and a key that is in no role of a root.
    """
    # An agent's own key may be tried, too: it is as good as a stranger's.
    signer = Signer(who.signer.seed if chance.hits(600) else chance.draw(32))
    how = chance.below(10)
    found: FoundFile | None
    if how < 6:
        found = ruling_by(world, who, chance, signer)
    elif how < 8:
        found = said_otherwise(world, chance, signer)
    else:
        found = at_another_name(world, chance)
    store = store_of(world, who)
    if found is None or peek(store, found[0]) == found[1]:
        return None
    path, data, words = found
    if not put(world, store, path, data):
        return None
    # A nuisance until a person clears it away, and puts back what may have stood there.
    world.until(spans(world, chance, 8), partial(_clear, world, path, data))
    mended_later(world, chance, path)
    return f"{path}: {words}"


flood_files_max = 300
documents_max = 60  # each is read by everybody at every tick


@fault
def flood(world: World, who: Instance, chance: Chance) -> str | None:
    """An outsider fills an inbox, the orders or the charter with junk, some hundred files."""
    store = store_of(world, who)
    folder = chance.pick((layout.inbox(who.name),) * 3 + (layout.ORDERS, layout.CHARTER))
    inbox = folder not in (layout.ORDERS, layout.CHARTER)
    count = 20 + chance.below((flood_files_max if inbox else documents_max) - 20)
    formed = chance.hits(600)
    try:
        if len(store.nodes(folder)) > flood_files_max:
            return None  # that is enough
        if inbox:
            files = _junk_messages(world, who, chance, count)
        else:
            files = _junk_documents(folder, chance, count)
        if not formed:
            files = {f"{canonical.b32(chance.draw(8))}.tmp": b"junk" for _ in range(count)}
        store.nodes(folder).update(files)
    except ShareError:
        return None
    if not inbox or not formed:
        world.until(spans(world, chance, 8), lambda: _clear_folder(world, store, folder, [*files]))
    return f"{count} {'well formed' if formed else 'odd'} names in {folder}"


def _junk_messages(world: World, who: Instance, chance: Chance, count: int) -> dict[str, bytes]:
    """Messages to `who` in the names of its neighbours, and of nobody."""
    signer = Signer(chance.draw(32))
    authors = [one.name for one in world.active() if one is not who] + ["mallory"]
    author = f"{chance.pick(authors)}@{who.identity.cluster}"
    epoch = canonical.b32(chance.draw(16))
    note = item_by(author, Note(text="flood"), chance, who.clock.wall_ms())
    place = (author, epoch, who.identity.address, 1)
    data = page_by(world, signer, place, [note])
    names = (PageName(author.partition("@")[0], epoch[:8], seq + 1) for seq in range(count))
    return {layout.message_file(name): data for name in names}


def _junk_documents(folder: str, chance: Chance, count: int) -> dict[str, bytes]:
    found = {}
    for number in range(count):
        digest = chance.draw(8).hex()
        numbered = f"{number + 2}.roster.{digest[:8]}.json"
        name = f"{digest}.json" if folder == layout.ORDERS else numbered
        found[name] = b'{"signatures":[],"signed":{}}'
    return found


def _clear_folder(world: World, store: MemoryShare, folder: str, names: list[str]) -> None:
    for one in {id(s): s for s in (store, world.drive.store)}.values():
        for name in names:
            take(world, one, f"{folder}/{name}")


replayed_max = 12


@fault
def replay(world: World, who: Instance, chance: Chance) -> str | None:
    """An outsider puts back genuine old bytes: heartbeats, receipts, messages, feed pages."""
    kind = chance.pick(("heartbeat", "receipt", "message", "feed"))
    owner = "" if chance.hits(300) else f"peers/{who.name}/"
    kept = [one for one in world.drive.past if kind_of(one[0]) == kind]
    kept = [one for one in kept if one[0].startswith(owner)]
    if not kept:
        return None
    oldest = chance.hits(300)
    some = kept[:replayed_max]
    chosen = some if oldest else [chance.pick(kept) for _ in range(replayed_max // 2)]
    store = store_of(world, who)
    done = sum(put_back(world, store, chance, path, data) for path, data in chosen)
    return f"{done} times an old {kind} of {who.name if owner else 'anybody'}" if done else None


@fault
def hide_orders(world: World, who: Instance, chance: Chance) -> str | None:
    """Orders are deleted or overwritten as soon as they appear, for a while."""
    store = world.drive.store
    overwrite, all_of_them = chance.hits(400), chance.hits(500)
    try:
        spared = [] if all_of_them else sorted(store.nodes(layout.ORDERS))
    except ShareError:
        return None
    hiding = [True]

    def hide(op: str, path: str) -> None:
        if not hiding or not path.startswith(layout.ORDERS) or op == "place":
            return
        try:
            names = sorted(set(store.nodes(layout.ORDERS)) - set(spared))
        except ShareError:
            return
        for name in names:
            if not overwrite:
                take(world, store, f"{layout.ORDERS}/{name}")
            elif store.nodes(layout.ORDERS)[name] != b"{}":
                put(world, store, f"{layout.ORDERS}/{name}", b"{}")

    hide("names", layout.ORDERS)
    views = [world.drive.views[name] for name in sorted(world.drive.views)]
    for view in views:
        view.troubles["hide-orders"] = hide

    def over() -> None:
        hiding.clear()
        mend_documents(world)

    world.until(spans(world, chance, 8), over)
    how = "overwritten" if overwrite else "deleted"
    return f"{'all' if all_of_them else 'new'} orders are {how}"


@fault
def delete_receipts(world: World, who: Instance, chance: Chance) -> str | None:
    """Receipts are deleted, once or for a while: of one reader, or of everybody.

    Its authors keep their messages in the shared folder until they see a receipt again.
    """
    below = layout.PEERS if chance.hits(300) else layout.peer_folder(who.name)
    store = store_of(world, who)
    once = [path for path, _ in by_kind(world, who).get("receipt", []) if path.startswith(below)]
    for path in once:
        take(world, store, path)
    words = "everybody" if below == layout.PEERS else who.name
    if chance.hits(500):
        return f"{len(once)} of {words}" if once else None

    def delete(op: str, path: str) -> None:
        if op == "read" and "/receipts/" in path and path.startswith(f"{below}/"):
            take(world, store, path)

    troubled(world, sorted(world.drive.views), spans(world, chance, 4), delete)
    return f"all of {words}, for a while"
