"""What happens to files: torn, changed, deleted, copied, back again, or junk in their place.

A fault acts on the side of the drive that its machine sees (`store_of`), while sides are apart.
"""

from __future__ import annotations

from peer.simulation.chance import Chance
from peer.simulation.drive import conflict_name, dig, peek, walk
from peer.simulation.faults import fault
from peer.simulation.instance import Instance
from peer.simulation.steward import NAME
from peer.simulation.world import World
from peer.stewards import create_network
from protocol import canonical
from protocol.errors import RuleError, ShareError
from protocol.governance import authority
from protocol.governance.authority import form_marker
from protocol.signing import Signer
from registry import layout
from registry.layout import PageName
from registry.memory import MemoryShare, Node

KINDS = ("message", "feed", "mail", "receipt", "heartbeat", "card", "document")
TOP = (layout.CHARTER, layout.ORDERS, layout.PEERS)


def store_of(world: World, who: Instance) -> MemoryShare:
    """The side of the drive that a machine is on; the drive itself while it has none mounted."""
    sides = [store for store in world.drive.sides if store is who.view.store]
    return sides[0] if sides else world.drive.store


def kind_of(path: str) -> str | None:
    """What a file is by where it stands; None for everything else."""
    parts = path.split("/")
    name = parts[-1]
    if parts[0] != layout.PEERS:
        return "document" if parts[0] in TOP and name.endswith(".json") else None
    if len(parts) == 3:
        return {"heartbeat.json": "heartbeat", "card.json": "card"}.get(name)
    if not name.endswith((".page", ".json")):
        return None
    where = "/".join(parts[2:4])
    if where.startswith("inbox/"):
        return "message"
    return {"outbox/feed": "feed", "outbox/mail": "mail"}.get(
        where, "receipt" if parts[2] == "receipts" else None
    )


def by_kind(world: World, who: Instance) -> dict[str, list[tuple[str, bytes]]]:
    """The files of each kind, by path."""
    found: dict[str, list[tuple[str, bytes]]] = {}
    for path, data in sorted(walk(store_of(world, who), "")):
        kind = kind_of(path)
        if kind is not None:
            found.setdefault(kind, []).append((path, data))
    return found


def pick(
    world: World, who: Instance, chance: Chance, among: tuple[str, ...] = KINDS
) -> tuple[str, bytes] | None:
    """One file of one of these kinds, each kind equally likely; None where there is none."""
    files = by_kind(world, who)
    kinds = [kind for kind in among if kind in files]
    return chance.pick(files[chance.pick(kinds)]) if kinds else None


def put(world: World, store: MemoryShare, path: str, node: Node) -> bool:
    """Somebody other than a peer lets something stand at a path; whether that was possible."""
    folder, _, name = path.rpartition("/")
    try:
        nodes = dig(store, folder)
    except ShareError:
        return False
    before = nodes.get(name)
    nodes[name] = node
    world.drive.changed(None, store, path, before)
    return True


def take(world: World, store: MemoryShare, path: str) -> bool:
    """Somebody other than a peer removes what stands at a path, with all below; whether it did."""
    folder, _, name = path.rpartition("/")
    try:
        nodes = store.nodes(folder)
    except ShareError:
        return False
    if name not in nodes:
        return False
    inside = dict(walk(store, path)) if isinstance(nodes[name], dict) else {}
    before = nodes.pop(name)
    world.drive.changed(None, store, path, before)
    for below, data in inside.items():
        world.drive.changed(None, store, below, data)
    return True


def mend_documents(world: World) -> None:
    """The steward looks after the drive: its folders, its marker, and what was signed."""
    wanted = {_document_path(data): data for data in world.steward.archive.everything()}
    if world.steward.marker is not None:
        wanted[layout.MARKER] = world.steward.marker
    for store in (world.drive.store, *world.drive.sides):
        for folder in TOP:
            if not isinstance(peek(store, folder), dict):
                put(world, store, folder, {})
        for path, data in wanted.items():
            if peek(store, path) != data:
                put(world, store, path, data)


def _document_path(data: bytes) -> str:
    value = canonical.decode(data)
    digest = value["head"]["signed"]["hash"]
    return layout.document_path(value["signed"]["type"], value["signed"].get("version", 0), digest)


def spans(world: World, chance: Chance, rounds_max: int = 6) -> int:
    """How long something lasts, ms: from a moment to `rounds_max` rounds."""
    return 1 + chance.below(rounds_max * world.every_ms)


def who_is_struck(world: World, who: Instance, chance: Chance) -> tuple[list[str], str]:
    """The views of one machine, or of all of them (the steward's too), and words for them."""
    if chance.hits(300):
        return sorted(world.drive.views), "everybody"
    return [who.view.who], who.name


def put_back(world: World, store: MemoryShare, chance: Chance, path: str, data: bytes) -> bool:
    """Old bytes stand at their path again; False where they do already, or a folder does."""
    stands = peek(store, path)
    if stands == data or isinstance(stands, dict) or not put(world, store, path, data):
        return False
    mended_later(world, chance, path)
    return True


def mended_later(world: World, chance: Chance, path: str) -> None:
    """What peers may be unable to put back, its steward does, in a while."""
    if path.partition("/")[0] in (*TOP[:2], layout.MARKER) or path in TOP:
        world.until(spans(world, chance, 8), lambda: mend_documents(world))


@fault
def damaged(world: World, who: Instance, chance: Chance) -> str | None:
    """A bit of a file flips, or a few do.

    The length stays the same, so that no listing tells.
    """
    found = pick(world, who, chance)
    if found is None or not found[1]:
        return None
    path, data = found
    changed = bytearray(data)
    bits = 1 + chance.below(8) // 7 * chance.below(16)
    for _ in range(bits):
        changed[chance.below(len(data))] ^= 1 << chance.below(8)
    if bytes(changed) == data:
        return None
    put(world, store_of(world, who), path, bytes(changed))
    mended_later(world, chance, path)
    return f"{path}: {bits} bits of {len(data)} bytes flipped"


@fault
def torn(world: World, who: Instance, chance: Chance) -> str | None:
    """A file is cut off somewhere, or empty (a crash of the server, a sync tool at work)."""
    found = pick(world, who, chance)
    if found is None or not found[1]:
        return None
    path, data = found
    left = 0 if chance.hits(300) else chance.below(len(data))
    zeros = chance.hits(150)
    torn = data[:left] + bytes(len(data) - left) if zeros else data[:left]
    put(world, store_of(world, who), path, torn)
    mended_later(world, chance, path)
    return f"{path}: {left} of {len(data)} bytes are left{', then zeros' if zeros else ''}"


@fault
def struck_out(world: World, who: Instance, chance: Chance) -> str | None:
    """An item is struck out of a page: null, in JSON that is canonical still.

    The signature covers hashes only, so it still verifies.
    """
    found = pick(world, who, chance, ("message", "feed", "mail"))
    if found is None:
        return None
    path, data = found
    try:
        page = canonical.decode(data)
        items = page["items"]
        place = chance.below(len(items))
    except (RuleError, KeyError, TypeError, ValueError):
        return None  # something else has struck there
    if items[place] is None:
        return None
    items[place] = None
    put(world, store_of(world, who), path, canonical.encode(page))
    return f"{path}: item {place} of {len(items)} struck out"


@fault
def deleted(world: World, who: Instance, chance: Chance) -> str | None:
    """Somebody deletes a file, all files of a folder, or a whole folder of the shared folder."""
    found = pick(world, who, chance)
    if found is None:
        return None
    path, store = found[0], store_of(world, who)
    how = chance.below(10)
    if how < 6:
        take(world, store, path)
        mended_later(world, chance, path)
        return path
    folder = path.rpartition("/")[0]
    if how < 8:
        inside = [
            other
            for files in by_kind(world, who).values()
            for other, _ in files
            if other.rpartition("/")[0] == folder
        ]
        for other in inside:
            take(world, store, other)
        mended_later(world, chance, path)
        return f"all {len(inside)} files in {folder}"
    if how == 9:
        parts = path.split("/")
        folder = "/".join(parts[:2]) if parts[0] == layout.PEERS else parts[0]
    take(world, store, folder)
    mended_later(world, chance, path)
    return f"the folder {folder}"


@fault
def swept(world: World, who: Instance, chance: Chance) -> str | None:
    """Somebody deletes every document of stewards again and again, for some rounds.

    What a peer heard in between holds all the same, and stands there again afterwards.
    """
    store, times = store_of(world, who), 2 + chance.below(6)

    def sweep() -> None:
        for folder in TOP[:2]:
            if isinstance(peek(store, folder), dict):
                for name in sorted(store.nodes(folder)):
                    take(world, store, f"{folder}/{name}")

    for time in range(times):
        world.later(time * world.every_ms // 2, sweep)
    mended_later(world, chance, TOP[0])
    return f"every half round, {times} times"


@fault
def resurrected(world: World, who: Instance, chance: Chance) -> str | None:
    """Files that were replaced or removed are back as they were (Syncthing: modification wins)."""
    past, store = world.drive.past, store_of(world, who)
    back = []
    for _ in range(1 + chance.below(4) // 3 * chance.below(12)):
        if not past:
            return None
        path, data = chance.pick(past)
        if put_back(world, store, chance, path, data):
            back.append(path)
    return ", ".join(back[:3]) + (f" and {len(back) - 3} more" if len(back) > 3 else "") or None


@fault
def swap(world: World, who: Instance, chance: Chance) -> str | None:
    """Two files of one kind exchange places."""
    files = {kind: found for kind, found in by_kind(world, who).items() if len(found) > 1}
    kinds = [kind for kind in KINDS if kind in files]
    if not kinds:
        return None
    (path, data), (other, rest) = chance.sample(files[chance.pick(kinds)], 2)
    if data == rest:
        return None
    store = store_of(world, who)
    put(world, store, path, rest)
    put(world, store, other, data)
    mended_later(world, chance, path)
    return f"{path} and {other}"


SOURCES = ("message", "feed", "mail", "receipt", "heartbeat", "card")


@fault
def duplicated(world: World, who: Instance, chance: Chance) -> str | None:
    """A file is copied to another name of the right form: other author, number, inbox, feed."""
    found = pick(world, who, chance, SOURCES)
    if found is None:
        return None
    path, data = found
    target = _elsewhere(world, path, chance)
    if target == path or not put(world, store_of(world, who), target, data):
        return None
    return f"{path} copied to {target}"


def _elsewhere(world: World, path: str, chance: Chance) -> str:
    parts = path.split("/")
    owner, name = parts[1], parts[-1]
    others = [one.name for one in world.active()]
    another = chance.pick(others)
    if "inbox" not in parts and "outbox" not in parts:
        if "receipts" in parts and chance.hits(500):
            return layout.receipt(owner, world.cluster, another)
        return "/".join([parts[0], another, *parts[2:]])
    page = layout.read_message_file(name) or layout.read_page_file(name, owner)
    if page is None:
        return path
    if chance.hits(500):
        seq = max(1, page.seq + chance.pick((-1, 1, 2, 100)))
        page = PageName(page.author, page.epoch8, seq)
    if chance.hits(300):
        page = PageName(another, page.epoch8, page.seq)
    where = chance.below(3)
    if where == 0:
        return f"{layout.inbox(chance.pick(others))}/{layout.message_file(page)}"
    folder = layout.feed(page.author)
    if where == 1:
        folder = layout.mail(page.author, chance.pick(others))
    return f"{folder}/{layout.page_file(page)}"


copies_max = 200


@fault
def conflict_copy(world: World, who: Instance, chance: Chance) -> str | None:
    """A sync tool keeps copies beside files: `x.sync-conflict-20261121-015315-N3EJAFG.json`."""
    found = pick(world, who, chance)
    store = store_of(world, who)
    if found is None or len(store.nodes(found[0].rpartition("/")[0])) > copies_max:
        return None
    path, data = found
    copies = 1 + chance.below(6) // 5 * chance.below(6)
    for number in range(copies):
        put(world, store, _copy_name(path, chance.fork(number)), data)
    return f"{copies} of {path}"


def _copy_name(path: str, chance: Chance) -> str:
    stem, _, extension = path.rpartition(".")
    ours = (
        conflict_name(path, chance),
        f"{stem} (conflicted copy {chance.below(30) + 1}).{extension}",
        f"{stem}-{chance.below(9) + 1}.{extension}",
        f"{stem} - Copy.{extension}",
        f"{path}~",
        f"{stem}.{extension.upper()}",
    )
    return chance.pick(ours)


ODD = (
    " ", ".", "..hidden", "-rf", "CON", "nul.page", "COM1.json", "trailing.", "x" * 130, "ü.page",
    "a b.page", "new\nline.page", "100%.page", "core.page", "0.roster.abcdefgh.json",
    "Heartbeat.JSON",
    ".nfs0000000000000001", ".fuse_hidden0001", "~syncthing~x.tmp", "core.aaaaaaaa.01.page",
    "core.aaaaaaaa.0.page", "core.aaaaaaa1.1.page", "desktop.ini", ".DS_Store", "Thumbs.db",
)  # fmt: skip


@fault
def junk(world: World, who: Instance, chance: Chance) -> str | None:
    """Folders, devices and odd names stand where files belong, and files where folders belong."""
    how = chance.below(10)
    if how < 4:
        return _in_place_of_a_file(world, who, chance)
    if how < 7:
        return _in_place_of_a_folder(world, who, chance)
    found = pick(world, who, chance)
    if found is None:
        return None
    name = chance.pick(ODD)
    path = f"{found[0].rpartition('/')[0]}/{name}"
    nodes: tuple[Node, ...] = (b"", b"junk", found[1], {}, None)
    put(world, store_of(world, who), path, chance.pick(nodes))
    return f"{path!a} appears"


def _in_place_of_a_file(world: World, who: Instance, chance: Chance) -> str | None:
    found = pick(world, who, chance)
    if found is None:
        return None
    path = found[0]
    if chance.hits(300):  # where there will be a file
        owner = chance.pick([one.name for one in world.active()])
        epoch8 = who.home.state.epoch[:8]
        seq = 1 + chance.below(20)
        path = chance.pick((
            f"{layout.inbox(owner)}/{who.name}.{epoch8}.{seq}.page",
            f"{layout.feed(who.name)}/{epoch8}.{seq}.page",
            layout.receipt(owner, world.cluster, who.name),
            f"{layout.peer_folder(owner)}/canary",
        ))  # fmt: skip
    inside: Node = {"core.aaaaaaaa.1.page": b"x", "deeper": {"y": b"z"}}
    nodes: tuple[tuple[str, Node], ...] = (
        ("a folder", {}), ("a folder with things in it", inside), ("a device", None),
    )  # fmt: skip
    word, node = chance.pick(nodes)
    if not put(world, store_of(world, who), path, node):
        return None
    mended_later(world, chance, path)
    return f"{word} at {path}"


def _in_place_of_a_folder(world: World, who: Instance, chance: Chance) -> str | None:
    owner = chance.pick([one.name for one in world.active()])
    mine = layout.peer_folder(owner)
    path = chance.pick((
        f"{mine}/inbox", f"{mine}/outbox", f"{mine}/outbox/feed", f"{mine}/outbox/mail",
        f"{mine}/outbox/mail/{who.name}", f"{mine}/receipts", f"{mine}/receipts/{world.cluster}",
        mine, chance.pick(TOP),
    ))  # fmt: skip
    what: Node = b"no folder" if chance.hits(700) else None
    if not put(world, store_of(world, who), path, what):
        return None
    mended_later(world, chance, path)
    return f"{'a file' if what else 'a device'} in place of the folder {path}"


@fault
def marker_gone(world: World, who: Instance, chance: Chance) -> str | None:
    """NETWORK.json is missing, damaged or another network's for a while; its steward puts it back.

    Without it a folder is no network, and whatever was a network must not become another.
    """
    store, marker = store_of(world, who), world.steward.marker
    if marker is None:
        return None
    word = chance.pick(("missing", "damaged", "torn", "empty", "a folder", "another network's"))
    if word == "missing":
        if not take(world, store, layout.MARKER):
            return None
    else:
        middle = chance.below(len(marker))
        nodes: dict[str, Node] = {
            "damaged": marker[:middle] + bytes([marker[middle] ^ 1]) + marker[middle + 1 :],
            "torn": marker[:middle],
            "empty": b"",
            "a folder": {},
            "another network's": _foreign_marker(world, chance),
        }
        put(world, store, layout.MARKER, nodes[word])
    mended_later(world, chance, layout.MARKER)
    return f"{layout.MARKER} is {word}"


def _foreign_marker(world: World, chance: Chance) -> bytes:
    signer = Signer(chance.draw(32))
    root = create_network.first_root(NAME, signer, world.steward.signing.clock.wall_ms())
    return form_marker(world.cluster, authority.sign_document(root, "", signer))
