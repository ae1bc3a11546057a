"""Faults that truncate, corrupt, delete, copy or resurrect files, or replace them with junk.

While the drive is partitioned, a fault acts on the side that its machine sees.
"""

from __future__ import annotations

from peer.membership.stewards import create_network
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.governance import verify
from soma_protocol.signing import Signer
from soma_registry import layout
from soma_registry.layout import PageName
from soma_registry.memory import Node
from tests.simulation.simulator.drive import peek_node, walk_files
from tests.simulation.simulator.faults import register_fault
from tests.simulation.simulator.faults.forgeries import get_document_path
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.steward import STEWARD_NAME
from tests.simulation.simulator.world import World
from tests.support.editable_share import EditableShare

FILE_KINDS = ("message", "feed", "mail", "receipt", "heartbeat", "card", "document")
TOP_FOLDERS = (layout.CHARTER, layout.ORDERS, layout.PEERS)


def get_visible_store(world: World, instance: Instance) -> EditableShare:
    """Return the partition of the drive that a machine is on, or else the main store."""
    sides = [store for store in world.drive.partitions if store is instance.view.store]
    return sides[0] if sides else world.drive.store


def classify_path(path: str) -> str | None:
    """Return the kind of protocol file at a path (one of `FILE_KINDS`), or None."""
    parts = path.split("/")
    name = parts[-1]
    if parts[0] != layout.PEERS:
        return "document" if parts[0] in TOP_FOLDERS and name.endswith(".json") else None
    if len(parts) == 3:
        return {"heartbeat.json": "heartbeat", "card.json": "card"}.get(name)
    if not name.endswith((".page", ".json")):
        return None
    subfolder = "/".join(parts[2:4])
    if subfolder.startswith("inbox/"):
        return "message"
    return {"outbox/feed": "feed", "outbox/mail": "mail"}.get(
        subfolder, "receipt" if parts[2] == "receipts" else None
    )


def group_files_by_kind(world: World, instance: Instance) -> dict[str, list[tuple[str, bytes]]]:
    """Return (path, content) of the files on a machine's side of the drive, by kind."""
    files: dict[str, list[tuple[str, bytes]]] = {}
    for path, data in sorted(walk_files(get_visible_store(world, instance), "")):
        kind = classify_path(path)
        if kind is not None:
            files.setdefault(kind, []).append((path, data))
    return files


def choose_file(
    world: World, instance: Instance, rng: SeededRng, kinds_allowed: tuple[str, ...] = FILE_KINDS
) -> tuple[str, bytes] | None:
    """Choose a random protocol file, with each available kind equally likely.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.
        kinds_allowed: The kinds of file to choose from.

    Returns:
        The path and content, or None if no such file exists.
    """
    files = group_files_by_kind(world, instance)
    kinds = [kind for kind in kinds_allowed if kind in files]
    return rng.choice(files[rng.choice(kinds)]) if kinds else None


def choose_plaintext(
    world: World, instance: Instance, rng: SeededRng, kinds_allowed: tuple[str, ...] = FILE_KINDS
) -> tuple[str, bytes] | None:
    """Do the same as `choose_file`, but decrypt the file; return None if it is damaged."""
    file = choose_file(world, instance, rng, kinds_allowed)
    if file is None or (content := world.escrow.decrypt(*file)) is None:
        return None
    return file[0], content


def write_as_insider(world: World, instance: Instance, path: str, content: bytes) -> bool:
    """Encrypt a file for its readers, and write it where a peer sees it; see `write_node`."""
    return world.drive.write_node(
        get_visible_store(world, instance), path, world.encrypt(path, content)
    )


def restore_steward_documents(world: World) -> None:
    """Restore the top-level folders, NETWORK.json and all signed documents, as a steward would."""
    expected = {
        get_document_path(canonical.decode(data)): data for data in world.steward.archive.read_all()
    }
    if world.steward.marker is not None:
        expected[layout.MARKER] = world.steward.marker
    for store in (world.drive.store, *world.drive.partitions):
        for folder in TOP_FOLDERS:
            if not isinstance(peek_node(store, folder), dict):
                world.drive.write_node(store, folder, {})
        for path, data in expected.items():
            if peek_node(store, path) != data:
                world.drive.write_node(store, path, data)


def draw_duration_ms(world: World, rng: SeededRng, max_rounds: int = 6) -> int:
    """Draw a random fault duration in milliseconds.

    Args:
        world: The simulated network.
        rng: The source of random choices.
        max_rounds: The upper bound, in rounds.
    """
    return 1 + rng.randrange(max_rounds * world.every_ms)


def choose_affected_views(
    world: World, instance: Instance, rng: SeededRng
) -> tuple[list[str], str]:
    """Choose whether a fault affects one machine or all of them, including the steward's.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        The owner names of the affected views, and a label for the description of the fault.
    """
    if rng.roll_permille(300):
        return sorted(world.drive.views), "all peers"
    return [instance.view.owner], instance.name


def restore_old_content(
    world: World, store: EditableShare, rng: SeededRng, path: str, data: bytes
) -> bool:
    """Write earlier content back to its path, as a replay or a sync conflict would.

    Args:
        world: The simulated network.
        store: The partition of the drive to change.
        rng: The source of random choices.
        path: The path in the shared folder.
        data: The earlier content.

    Returns:
        False if the path already has that content or cannot be written as a file.
    """
    current = peek_node(store, path)
    if (
        current == data
        or isinstance(current, dict)
        or not world.drive.write_node(store, path, data)
    ):
        return False
    schedule_steward_repair(world, rng, path)
    return True


def schedule_steward_repair(world: World, rng: SeededRng, path: str) -> None:
    """Schedule a repair by the steward if a damaged path is one that peers may not restore.

    Args:
        world: The simulated network.
        rng: The source of random choices.
        path: The path that a fault has damaged.
    """
    if path.partition("/")[0] in (*TOP_FOLDERS[:2], layout.MARKER) or path in TOP_FOLDERS:
        world.schedule_recovery(
            draw_duration_ms(world, rng, 8), lambda: restore_steward_documents(world)
        )


@register_fault("damaged")
def inject_bit_flips(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Flip one or a few bits in a file.

    The length is unchanged, so a listing does not reveal the damage.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    file = choose_file(world, instance, rng)
    if file is None or not file[1]:
        return None
    path, data = file
    changed = bytearray(data)
    bits = 1 + rng.randrange(8) // 7 * rng.randrange(16)
    for _ in range(bits):
        changed[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    if bytes(changed) == data:
        return None
    world.drive.write_node(get_visible_store(world, instance), path, bytes(changed))
    schedule_steward_repair(world, rng, path)
    return f"{path}: {bits} bits of {len(data)} bytes flipped"


@register_fault("torn")
def inject_torn_file(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Truncate or empty a file, as a server crash or an unfinished sync would.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    file = choose_file(world, instance, rng)
    if file is None or not file[1]:
        return None
    path, data = file
    kept_bytes = 0 if rng.roll_permille(300) else rng.randrange(len(data))
    zeros = rng.roll_permille(150)
    torn = data[:kept_bytes] + bytes(len(data) - kept_bytes) if zeros else data[:kept_bytes]
    world.drive.write_node(get_visible_store(world, instance), path, torn)
    schedule_steward_repair(world, rng, path)
    return f"{path}: {kept_bytes} of {len(data)} bytes are left{', then zeros' if zeros else ''}"


@register_fault("struck-out")
def inject_removed_item(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Replace an item in a page with null, keeping the JSON canonical.

    The signature covers only the item hashes, so it still verifies.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    file = choose_plaintext(world, instance, rng, ("message", "feed", "mail"))
    if file is None:
        return None
    path, data = file
    try:
        page = canonical.decode(data)
        items = page["items"]
        index = rng.randrange(len(items))
    except RuleError, KeyError, TypeError, ValueError:
        return None  # Another fault has already damaged the file.
    if items[index] is None:
        return None
    items[index] = None
    write_as_insider(world, instance, path, canonical.encode(page))
    return f"{path}: item {index} of {len(items)} removed"


@register_fault("deleted")
def inject_deletion(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Delete a file, all files in a folder, or a whole folder from the drive.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    file = choose_file(world, instance, rng)
    if file is None:
        return None
    path = file[0]
    store = get_visible_store(world, instance)
    variant = rng.randrange(10)
    if variant < 6:
        world.drive.remove_node(store, path)
        schedule_steward_repair(world, rng, path)
        return path
    folder = path.rpartition("/")[0]
    if variant < 8:
        folder_files = [
            other
            for files in group_files_by_kind(world, instance).values()
            for other, _ in files
            if other.rpartition("/")[0] == folder
        ]
        for other in folder_files:
            world.drive.remove_node(store, other)
        schedule_steward_repair(world, rng, path)
        return f"all {len(folder_files)} files in {folder}"
    if variant == 9:
        parts = path.split("/")
        folder = "/".join(parts[:2]) if parts[0] == layout.PEERS else parts[0]
    world.drive.remove_node(store, folder)
    schedule_steward_repair(world, rng, path)
    return f"the folder {folder}"


@register_fault("resurrected")
def inject_resurrected_files(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Bring back files that were replaced or removed, as a Syncthing conflict can.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    history = world.drive.history
    store = get_visible_store(world, instance)
    restored = []
    for _ in range(1 + rng.randrange(4) // 3 * rng.randrange(12)):
        if not history:
            return None
        path, data = rng.choice(history)
        if restore_old_content(world, store, rng, path, data):
            restored.append(path)
    return (
        ", ".join(restored[:3]) + (f" and {len(restored) - 3} more" if len(restored) > 3 else "")
        or None
    )


@register_fault("swap")
def inject_swapped_files(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Swap the contents of two files of the same kind.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    files = {
        kind: entries
        for kind, entries in group_files_by_kind(world, instance).items()
        if len(entries) > 1
    }
    kinds = [kind for kind in FILE_KINDS if kind in files]
    if not kinds:
        return None
    (path, data), (other_path, other_data) = rng.sample(files[rng.choice(kinds)], 2)
    if data == other_data:
        return None
    store = get_visible_store(world, instance)
    world.drive.write_node(store, path, other_data)
    world.drive.write_node(store, other_path, data)
    schedule_steward_repair(world, rng, path)
    return f"{path} and {other_path}"


COPYABLE_KINDS = ("message", "feed", "mail", "receipt", "heartbeat", "card")


@register_fault("duplicated")
def inject_misplaced_copy(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Copy a file to another valid name, with a different author, number, inbox or feed.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    file = choose_file(world, instance, rng, COPYABLE_KINDS)
    if file is None:
        return None
    path, data = file
    target = choose_copy_target(world, path, rng)
    if target == path or not world.drive.write_node(
        get_visible_store(world, instance), target, data
    ):
        return None
    return f"{path} copied to {target}"


def choose_copy_target(world: World, path: str, rng: SeededRng) -> str:
    """Return a random, well-formed path at which a file does not belong."""
    parts = path.split("/")
    owner = parts[1]
    name = parts[-1]
    names = [member.name for member in world.list_members()]
    other_name = rng.choice(names)
    if "inbox" not in parts and "outbox" not in parts:
        if "receipts" in parts and rng.roll_permille(500):
            return layout.receipt_path(owner, world.cluster, other_name)
        return "/".join([parts[0], other_name, *parts[2:]])
    page = layout.parse_inbox_file_name(name) or layout.parse_outbox_file_name(name, owner)
    if page is None:
        return path
    if rng.roll_permille(500):
        seq = max(1, page.seq + rng.choice((-1, 1, 2, 100)))
        page = PageName(page.author, page.epoch8, seq)
    if rng.roll_permille(300):
        page = PageName(other_name, page.epoch8, page.seq)
    variant = rng.randrange(3)
    if variant == 0:
        return f"{layout.inbox_folder(rng.choice(names))}/{layout.inbox_file_name(page)}"
    folder = layout.feed_folder(page.author)
    if variant == 1:
        folder = layout.mail_folder(page.author, rng.choice(names))
    return f"{folder}/{layout.outbox_file_name(page)}"


ODD_NAMES = ("..hidden", "x" * 130, "new\nline.page", "core.aaaaaaaa.01.page", "Heartbeat.JSON")


@register_fault("junk")
def inject_junk(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Put folders, devices and odd names where files belong, and files where folders belong.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    variant = rng.randrange(10)
    if variant < 4:
        return _replace_file_with_junk(world, instance, rng)
    if variant < 7:
        return _replace_folder_with_junk(world, instance, rng)
    file = choose_file(world, instance, rng)
    if file is None:
        return None
    name = rng.choice(ODD_NAMES)
    path = f"{file[0].rpartition('/')[0]}/{name}"
    nodes: tuple[Node, ...] = (b"", b"junk", file[1], {}, None)
    world.drive.write_node(get_visible_store(world, instance), path, rng.choice(nodes))
    return f"{path!a} appears"


def _replace_file_with_junk(world: World, instance: Instance, rng: SeededRng) -> str | None:
    file = choose_file(world, instance, rng)
    if file is None:
        return None
    path = file[0]
    if rng.roll_permille(300):  # Block a path that will be written later.
        owner = rng.choice([member.name for member in world.list_members()])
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
    filled_folder: Node = {"core.aaaaaaaa.1.page": b"x", "deeper": {"y": b"z"}}
    nodes: tuple[tuple[str, Node], ...] = (
        ("a folder", {}),
        ("a non-empty folder", filled_folder),
        ("a device", None),
    )
    label, node = rng.choice(nodes)
    if not world.drive.write_node(get_visible_store(world, instance), path, node):
        return None
    schedule_steward_repair(world, rng, path)
    return f"{label} at {path}"


def _replace_folder_with_junk(world: World, instance: Instance, rng: SeededRng) -> str | None:
    owner = rng.choice([member.name for member in world.list_members()])
    base = layout.peer_folder(owner)
    path = rng.choice(
        (
            f"{base}/inbox",
            f"{base}/outbox",
            f"{base}/outbox/feed",
            f"{base}/outbox/mail",
            f"{base}/outbox/mail/{instance.name}",
            f"{base}/receipts",
            f"{base}/receipts/{world.cluster}",
            base,
            rng.choice(TOP_FOLDERS),
        )
    )
    node: Node = b"no folder" if rng.roll_permille(700) else None
    if not world.drive.write_node(get_visible_store(world, instance), path, node):
        return None
    schedule_steward_repair(world, rng, path)
    return f"{'a file' if node else 'a device'} in place of the folder {path}"


@register_fault("marker-gone")
def inject_broken_marker(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Remove, damage or replace NETWORK.json until the steward restores it.

    Peers must refuse a folder without a valid marker, and must not adopt another network's.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    store = get_visible_store(world, instance)
    marker = world.steward.marker
    if marker is None:
        return None
    variant = rng.choice(("missing", "damaged", "torn", "empty", "a folder", "another network's"))
    if variant == "missing":
        if not world.drive.remove_node(store, layout.MARKER):
            return None
    else:
        offset = rng.randrange(len(marker))
        nodes: dict[str, Node] = {
            "damaged": marker[:offset] + bytes([marker[offset] ^ 1]) + marker[offset + 1 :],
            "torn": marker[:offset],
            "empty": b"",
            "a folder": {},
            "another network's": _make_foreign_marker(world, rng),
        }
        world.drive.write_node(store, layout.MARKER, nodes[variant])
    schedule_steward_repair(world, rng, layout.MARKER)
    return f"{layout.MARKER} is {variant}"


def _make_foreign_marker(world: World, rng: SeededRng) -> bytes:
    signer = Signer(rng.random_bytes(32))
    root = create_network.build_first_root(
        STEWARD_NAME, signer, world.steward.signing.clock.wall_ms()
    )
    return verify.build_marker(world.cluster, verify.sign_document(root, "", signer))
