"""What happens to files: torn, changed, deleted, copied, back again, or junk in their place.

A fault acts on the side of the drive that its machine sees (`store_of`), while sides are apart.
"""

from __future__ import annotations

from peer.simulation.drive import ensure_folder, make_conflict_name, peek_node, walk_files
from peer.simulation.faults import register_fault
from peer.simulation.instance import Instance
from peer.simulation.rng import SeededRng
from peer.simulation.steward import STEWARD_NAME
from peer.simulation.world import World
from peer.stewards import create_network
from soma_protocol import canonical
from soma_protocol.errors import RuleError, ShareError
from soma_protocol.governance import verify
from soma_protocol.governance.verify import build_marker
from soma_protocol.signing import Signer
from soma_registry import layout
from soma_registry.layout import PageName
from soma_registry.memory import MemoryShare, Node

FILE_KINDS = ("message", "feed", "mail", "receipt", "heartbeat", "card", "document")
TOP_FOLDERS = (layout.CHARTER, layout.ORDERS, layout.PEERS)


def get_visible_store(world: World, instance: Instance) -> MemoryShare:
    """The side of the drive that a machine is on; the drive itself while it has none mounted."""
    sides = [store for store in world.drive.partitions if store is instance.view.store]
    return sides[0] if sides else world.drive.store


def classify_path(path: str) -> str | None:
    """What a file is by where it stands; None for everything else."""
    parts = path.split("/")
    name = parts[-1]
    if parts[0] != layout.PEERS:
        return "document" if parts[0] in TOP_FOLDERS and name.endswith(".json") else None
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


def group_files_by_kind(world: World, instance: Instance) -> dict[str, list[tuple[str, bytes]]]:
    """The files of each kind, by path."""
    found: dict[str, list[tuple[str, bytes]]] = {}
    for path, data in sorted(walk_files(get_visible_store(world, instance), "")):
        kind = classify_path(path)
        if kind is not None:
            found.setdefault(kind, []).append((path, data))
    return found


def choose_file(
    world: World, instance: Instance, rng: SeededRng, kinds_allowed: tuple[str, ...] = FILE_KINDS
) -> tuple[str, bytes] | None:
    """One file of one of these kinds, each kind equally likely; None where there is none."""
    files = group_files_by_kind(world, instance)
    kinds = [kind for kind in kinds_allowed if kind in files]
    return rng.choice(files[rng.choice(kinds)]) if kinds else None


def write_node(world: World, store: MemoryShare, path: str, node: Node) -> bool:
    """Somebody other than a peer lets something stand at a path; whether that was possible."""
    folder, _, name = path.rpartition("/")
    try:
        nodes = ensure_folder(store, folder)
    except ShareError:
        return False
    before = nodes.get(name)
    nodes[name] = node
    world.drive.record_change(None, store, path, before)
    return True


def remove_node(world: World, store: MemoryShare, path: str) -> bool:
    """Somebody other than a peer removes what stands at a path, with all below; whether it did."""
    folder, _, name = path.rpartition("/")
    try:
        nodes = store.get_folder_nodes(folder)
    except ShareError:
        return False
    if name not in nodes:
        return False
    inside = dict(walk_files(store, path)) if isinstance(nodes[name], dict) else {}
    before = nodes.pop(name)
    world.drive.record_change(None, store, path, before)
    for below, data in inside.items():
        world.drive.record_change(None, store, below, data)
    return True


def restore_steward_documents(world: World) -> None:
    """The steward looks after the drive: its folders, its marker, and what was signed."""
    wanted = {_get_document_path(data): data for data in world.steward.archive.read_all()}
    if world.steward.marker is not None:
        wanted[layout.MARKER] = world.steward.marker
    for store in (world.drive.store, *world.drive.partitions):
        for folder in TOP_FOLDERS:
            if not isinstance(peek_node(store, folder), dict):
                write_node(world, store, folder, {})
        for path, data in wanted.items():
            if peek_node(store, path) != data:
                write_node(world, store, path, data)


def _get_document_path(data: bytes) -> str:
    value = canonical.decode(data)
    digest = value["head"]["signed"]["hash"]
    return layout.document_path(value["signed"]["type"], value["signed"].get("version", 0), digest)


def draw_duration_ms(world: World, rng: SeededRng, max_rounds: int = 6) -> int:
    """How long something lasts, ms: from a moment to `rounds_max` rounds."""
    return 1 + rng.randrange(max_rounds * world.every_ms)


def choose_affected_views(
    world: World, instance: Instance, rng: SeededRng
) -> tuple[list[str], str]:
    """The views of one machine, or of all of them (the steward's too), and words for them."""
    if rng.roll_permille(300):
        return sorted(world.drive.views), "everybody"
    return [instance.view.owner], instance.name


def restore_old_content(
    world: World, store: MemoryShare, rng: SeededRng, path: str, data: bytes
) -> bool:
    """Old bytes stand at their path again; False where they do already, or a folder does."""
    stands = peek_node(store, path)
    if stands == data or isinstance(stands, dict) or not write_node(world, store, path, data):
        return False
    schedule_steward_repair(world, rng, path)
    return True


def schedule_steward_repair(world: World, rng: SeededRng, path: str) -> None:
    """What peers may be unable to put back, its steward does, in a while."""
    if path.partition("/")[0] in (*TOP_FOLDERS[:2], layout.MARKER) or path in TOP_FOLDERS:
        world.schedule_recovery(
            draw_duration_ms(world, rng, 8), lambda: restore_steward_documents(world)
        )


@register_fault
def inject_bit_flips(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A bit of a file flips, or a few do.

    The length stays the same, so that no listing tells.
    """
    found = choose_file(world, instance, rng)
    if found is None or not found[1]:
        return None
    path, data = found
    changed = bytearray(data)
    bits = 1 + rng.randrange(8) // 7 * rng.randrange(16)
    for _ in range(bits):
        changed[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    if bytes(changed) == data:
        return None
    write_node(world, get_visible_store(world, instance), path, bytes(changed))
    schedule_steward_repair(world, rng, path)
    return f"{path}: {bits} bits of {len(data)} bytes flipped"


@register_fault
def inject_torn_file(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A file is cut off somewhere, or empty (a crash of the server, a sync tool at work)."""
    found = choose_file(world, instance, rng)
    if found is None or not found[1]:
        return None
    path, data = found
    left = 0 if rng.roll_permille(300) else rng.randrange(len(data))
    zeros = rng.roll_permille(150)
    torn = data[:left] + bytes(len(data) - left) if zeros else data[:left]
    write_node(world, get_visible_store(world, instance), path, torn)
    schedule_steward_repair(world, rng, path)
    return f"{path}: {left} of {len(data)} bytes are left{', then zeros' if zeros else ''}"


@register_fault
def inject_removed_item(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """An item is struck out of a page: null, in JSON that is canonical still.

    The signature covers hashes only, so it still verifies.
    """
    found = choose_file(world, instance, rng, ("message", "feed", "mail"))
    if found is None:
        return None
    path, data = found
    try:
        page = canonical.decode(data)
        items = page["items"]
        place = rng.randrange(len(items))
    except (RuleError, KeyError, TypeError, ValueError):
        return None  # something else has struck there
    if items[place] is None:
        return None
    items[place] = None
    write_node(world, get_visible_store(world, instance), path, canonical.encode(page))
    return f"{path}: item {place} of {len(items)} struck out"


@register_fault
def inject_deletion(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Somebody deletes a file, all files of a folder, or a whole folder of the shared folder."""
    found = choose_file(world, instance, rng)
    if found is None:
        return None
    path = found[0]
    store = get_visible_store(world, instance)
    how = rng.randrange(10)
    if how < 6:
        remove_node(world, store, path)
        schedule_steward_repair(world, rng, path)
        return path
    folder = path.rpartition("/")[0]
    if how < 8:
        inside = [
            other
            for files in group_files_by_kind(world, instance).values()
            for other, _ in files
            if other.rpartition("/")[0] == folder
        ]
        for other in inside:
            remove_node(world, store, other)
        schedule_steward_repair(world, rng, path)
        return f"all {len(inside)} files in {folder}"
    if how == 9:
        parts = path.split("/")
        folder = "/".join(parts[:2]) if parts[0] == layout.PEERS else parts[0]
    remove_node(world, store, folder)
    schedule_steward_repair(world, rng, path)
    return f"the folder {folder}"


@register_fault
def inject_repeated_document_deletion(
    world: World, instance: Instance, rng: SeededRng
) -> str | None:
    """Somebody deletes every document of stewards again and again, for some rounds.

    What a peer heard in between holds all the same, and stands there again afterwards.
    """
    store = get_visible_store(world, instance)
    times = 2 + rng.randrange(6)

    def sweep() -> None:
        for folder in TOP_FOLDERS[:2]:
            if isinstance(peek_node(store, folder), dict):
                for name in sorted(store.get_folder_nodes(folder)):
                    remove_node(world, store, f"{folder}/{name}")

    for time in range(times):
        world.schedule(time * world.every_ms // 2, sweep)
    schedule_steward_repair(world, rng, TOP_FOLDERS[0])
    return f"every half round, {times} times"


@register_fault
def inject_resurrected_files(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Files that were replaced or removed are back as they were (Syncthing: modification wins)."""
    past = world.drive.history
    store = get_visible_store(world, instance)
    back = []
    for _ in range(1 + rng.randrange(4) // 3 * rng.randrange(12)):
        if not past:
            return None
        path, data = rng.choice(past)
        if restore_old_content(world, store, rng, path, data):
            back.append(path)
    return ", ".join(back[:3]) + (f" and {len(back) - 3} more" if len(back) > 3 else "") or None


@register_fault
def inject_swapped_files(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Two files of one kind exchange places."""
    files = {
        kind: found
        for kind, found in group_files_by_kind(world, instance).items()
        if len(found) > 1
    }
    kinds = [kind for kind in FILE_KINDS if kind in files]
    if not kinds:
        return None
    (path, data), (other, rest) = rng.sample(files[rng.choice(kinds)], 2)
    if data == rest:
        return None
    store = get_visible_store(world, instance)
    write_node(world, store, path, rest)
    write_node(world, store, other, data)
    schedule_steward_repair(world, rng, path)
    return f"{path} and {other}"


COPYABLE_KINDS = ("message", "feed", "mail", "receipt", "heartbeat", "card")


@register_fault
def inject_misplaced_copy(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A file is copied to another name of the right form: other author, number, inbox, feed."""
    found = choose_file(world, instance, rng, COPYABLE_KINDS)
    if found is None:
        return None
    path, data = found
    target = _choose_copy_target(world, path, rng)
    if target == path or not write_node(world, get_visible_store(world, instance), target, data):
        return None
    return f"{path} copied to {target}"


def _choose_copy_target(world: World, path: str, rng: SeededRng) -> str:
    parts = path.split("/")
    owner = parts[1]
    name = parts[-1]
    others = [one.name for one in world.list_members()]
    another = rng.choice(others)
    if "inbox" not in parts and "outbox" not in parts:
        if "receipts" in parts and rng.roll_permille(500):
            return layout.receipt_path(owner, world.cluster, another)
        return "/".join([parts[0], another, *parts[2:]])
    page = layout.parse_inbox_file_name(name) or layout.parse_outbox_file_name(name, owner)
    if page is None:
        return path
    if rng.roll_permille(500):
        seq = max(1, page.seq + rng.choice((-1, 1, 2, 100)))
        page = PageName(page.author, page.epoch8, seq)
    if rng.roll_permille(300):
        page = PageName(another, page.epoch8, page.seq)
    where = rng.randrange(3)
    if where == 0:
        return f"{layout.inbox_folder(rng.choice(others))}/{layout.inbox_file_name(page)}"
    folder = layout.feed_folder(page.author)
    if where == 1:
        folder = layout.mail_folder(page.author, rng.choice(others))
    return f"{folder}/{layout.outbox_file_name(page)}"


MAX_CONFLICT_COPIES = 200


@register_fault
def inject_conflict_copies(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A sync tool keeps copies beside files: `x.sync-conflict-20261121-015315-N3EJAFG.json`."""
    found = choose_file(world, instance, rng)
    store = get_visible_store(world, instance)
    if (
        found is None
        or len(store.get_folder_nodes(found[0].rpartition("/")[0])) > MAX_CONFLICT_COPIES
    ):
        return None
    path, data = found
    copies = 1 + rng.randrange(6) // 5 * rng.randrange(6)
    for number in range(copies):
        write_node(world, store, _choose_copy_name(path, rng.fork(number)), data)
    return f"{copies} of {path}"


def _choose_copy_name(path: str, rng: SeededRng) -> str:
    stem, _, extension = path.rpartition(".")
    ours = (
        make_conflict_name(path, rng),
        f"{stem} (conflicted copy {rng.randrange(30) + 1}).{extension}",
        f"{stem}-{rng.randrange(9) + 1}.{extension}",
        f"{stem} - Copy.{extension}",
        f"{path}~",
        f"{stem}.{extension.upper()}",
    )
    return rng.choice(ours)


ODD_NAMES = (
    " ",
    ".",
    "..hidden",
    "-rf",
    "CON",
    "nul.page",
    "COM1.json",
    "trailing.",
    "x" * 130,
    "ü.page",
    "a b.page",
    "new\nline.page",
    "100%.page",
    "core.page",
    "0.roster.abcdefgh.json",
    "Heartbeat.JSON",
    ".nfs0000000000000001",
    ".fuse_hidden0001",
    "~syncthing~x.tmp",
    "core.aaaaaaaa.01.page",
    "core.aaaaaaaa.0.page",
    "core.aaaaaaa1.1.page",
    "desktop.ini",
    ".DS_Store",
    "Thumbs.db",
)


@register_fault
def inject_junk(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Folders, devices and odd names stand where files belong, and files where folders belong."""
    how = rng.randrange(10)
    if how < 4:
        return _replace_file_with_junk(world, instance, rng)
    if how < 7:
        return _replace_folder_with_junk(world, instance, rng)
    found = choose_file(world, instance, rng)
    if found is None:
        return None
    name = rng.choice(ODD_NAMES)
    path = f"{found[0].rpartition('/')[0]}/{name}"
    nodes: tuple[Node, ...] = (b"", b"junk", found[1], {}, None)
    write_node(world, get_visible_store(world, instance), path, rng.choice(nodes))
    return f"{path!a} appears"


def _replace_file_with_junk(world: World, instance: Instance, rng: SeededRng) -> str | None:
    found = choose_file(world, instance, rng)
    if found is None:
        return None
    path = found[0]
    if rng.roll_permille(300):  # where there will be a file
        owner = rng.choice([one.name for one in world.list_members()])
        epoch8 = instance.home.state.epoch[:8]
        seq = 1 + rng.randrange(20)
        path = rng.choice(
            (
                f"{layout.inbox_folder(owner)}/{instance.name}.{epoch8}.{seq}.page",
                f"{layout.feed_folder(instance.name)}/{epoch8}.{seq}.page",
                layout.receipt_path(owner, world.cluster, instance.name),
                f"{layout.peer_folder(owner)}/canary",
            )
        )
    inside: Node = {"core.aaaaaaaa.1.page": b"x", "deeper": {"y": b"z"}}
    nodes: tuple[tuple[str, Node], ...] = (
        ("a folder", {}),
        ("a folder with things in it", inside),
        ("a device", None),
    )
    word, node = rng.choice(nodes)
    if not write_node(world, get_visible_store(world, instance), path, node):
        return None
    schedule_steward_repair(world, rng, path)
    return f"{word} at {path}"


def _replace_folder_with_junk(world: World, instance: Instance, rng: SeededRng) -> str | None:
    owner = rng.choice([one.name for one in world.list_members()])
    mine = layout.peer_folder(owner)
    path = rng.choice(
        (
            f"{mine}/inbox",
            f"{mine}/outbox",
            f"{mine}/outbox/feed",
            f"{mine}/outbox/mail",
            f"{mine}/outbox/mail/{instance.name}",
            f"{mine}/receipts",
            f"{mine}/receipts/{world.cluster}",
            mine,
            rng.choice(TOP_FOLDERS),
        )
    )
    what: Node = b"no folder" if rng.roll_permille(700) else None
    if not write_node(world, get_visible_store(world, instance), path, what):
        return None
    schedule_steward_repair(world, rng, path)
    return f"{'a file' if what else 'a device'} in place of the folder {path}"


@register_fault
def inject_broken_marker(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """NETWORK.json is missing, damaged or another network's for a while; its steward puts it back.

    Without it a folder is no network, and whatever was a network must not become another.
    """
    store = get_visible_store(world, instance)
    marker = world.steward.marker
    if marker is None:
        return None
    word = rng.choice(("missing", "damaged", "torn", "empty", "a folder", "another network's"))
    if word == "missing":
        if not remove_node(world, store, layout.MARKER):
            return None
    else:
        middle = rng.randrange(len(marker))
        nodes: dict[str, Node] = {
            "damaged": marker[:middle] + bytes([marker[middle] ^ 1]) + marker[middle + 1 :],
            "torn": marker[:middle],
            "empty": b"",
            "a folder": {},
            "another network's": _make_foreign_marker(world, rng),
        }
        write_node(world, store, layout.MARKER, nodes[word])
    schedule_steward_repair(world, rng, layout.MARKER)
    return f"{layout.MARKER} is {word}"


def _make_foreign_marker(world: World, rng: SeededRng) -> bytes:
    signer = Signer(rng.random_bytes(32))
    root = create_network.build_first_root(
        STEWARD_NAME, signer, world.steward.signing.clock.wall_ms()
    )
    return build_marker(world.cluster, verify.sign_document(root, "", signer))
