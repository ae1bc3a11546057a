"""Mutations that move, copy, swap, replay or rename files in the shared folder."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from soma_registry import layout
from soma_registry.memory import Node
from tests.fuzz.world import NAMES, World, classify_path
from tests.support import homes
from tests.support.network import CLUSTER

FileChange = tuple[str, Node]
PathMutation = Callable[[World, str, Random], list[FileChange]]


def _read_bytes(world: World, path: str) -> bytes:
    node = world.get_node(path)
    return node if isinstance(node, bytes) else b""


def _choose_same_kind(world: World, path: str, rng: Random) -> str:
    kind = classify_path(path)
    return rng.choice(
        [candidate for candidate in world.network.list_files() if classify_path(candidate) == kind]
        or [path]
    )


def swap_files(world: World, path: str, rng: Random) -> list[FileChange]:
    """Swap the contents of two files, usually of the same kind."""
    files = [candidate for candidate in world.network.list_files() if candidate != layout.MARKER]
    other = _choose_same_kind(world, path, rng) if rng.random() < 0.6 else rng.choice(files)
    return [(path, _read_bytes(world, other)), (other, _read_bytes(world, path))]


def restore_old_version(world: World, path: str, rng: Random) -> list[FileChange]:
    """Write back a genuine earlier version of a file."""
    return [(path, rng.choice(world.genuine[path]))] if world.genuine.get(path) else []


def copy_from_other_network(world: World, path: str, rng: Random) -> list[FileChange]:
    """Replace a file with one of the same kind from another network with the same peer names."""
    kind = classify_path(path)
    candidates = [
        candidate
        for candidate in world.other_network.list_files()
        if classify_path(candidate) == kind
    ]
    if not candidates:
        return []
    content = world.other_network.read_file(rng.choice(candidates))
    network = rng.choice([world.network, world.network, world.other_network])
    return [(path, network.files.encode(path, content))]


def remove_encryption(world: World, path: str, rng: Random) -> list[FileChange]:
    """Replace an encrypted file with its genuine plaintext."""
    content = world.decrypt(path, _read_bytes(world, path))
    return [] if content is None else [(path, content)]


def copy_elsewhere(world: World, path: str, rng: Random) -> list[FileChange]:
    """Copy a file to another well-formed path that peers read."""
    return [(_choose_other_path(world, rng), _read_bytes(world, path))]


def _choose_other_path(world: World, rng: Random) -> str:
    author, recipient = rng.sample(NAMES, 2)
    epoch8 = homes.get_epoch(world.network.peers[author])[:8]
    seq = rng.choice([1, 2, 3, 4, 5, 17, 9_999_999_999])
    return rng.choice(
        [
            f"{layout.inbox_folder(recipient)}/{author}.{epoch8}.{seq}.page",
            f"{layout.inbox_folder(recipient)}/{author}.aaaaaaaa.{seq}.page",
            f"{layout.inbox_folder(recipient)}/nobody.{epoch8}.{seq}.page",
            f"{layout.feed_folder(author)}/{epoch8}.{seq}.page",
            f"{layout.feed_folder(author)}/bbbbbbbb.{seq}.page",
            f"{layout.mail_folder(author, recipient)}/{epoch8}.{seq}.page",
            layout.heartbeat_path(author),
            layout.receipt_path(recipient, CLUSTER, author),
            layout.card_path(author),
            f"{layout.ORDERS}/{rng.randbytes(8).hex()}.json",
            f"{layout.CHARTER}/{seq}.roster.{rng.randbytes(4).hex()}.json",
            f"{layout.CHARTER}/{seq}.charter.{rng.randbytes(4).hex()}.json",
            f"{layout.CHARTER}/{seq}.root.{rng.randbytes(4).hex()}.json",
            f"{layout.CHARTER}/{seq}.delegation.{rng.randbytes(4).hex()}.json",
            f"{layout.CHARTER}/revocation.{rng.randbytes(8).hex()}.json",
        ]
    )


def rename_to_odd_name(world: World, path: str, rng: Random) -> list[FileChange]:
    """Rename a file to a slightly malformed name."""
    return [(_make_odd_name(path, rng), _read_bytes(world, path)), (path, {})]


def copy_to_odd_name(world: World, path: str, rng: Random) -> list[FileChange]:
    """Copy a file to a slightly malformed name: a conflict copy, other case, Unicode or zeros."""
    return [(_make_odd_name(path, rng), _read_bytes(world, path))]


def _make_odd_name(path: str, rng: Random) -> str:
    folder, _, name = path.rpartition("/")
    stem, dot, extension = name.rpartition(".")
    return f"{folder}/" + rng.choice(
        [
            f"{stem}.sync-conflict-20261121-015315-N3EJAFG{dot}{extension}",
            f"{stem} (conflict).{extension}",
            f"{name}~",
            f".{name}",
            f"{name}.tmp",
            name.upper(),
            name.capitalize(),
            f"{name}.",
            name.replace(".", ".0", 1),
            name.replace("e", "е", 1),
            name.replace("a", "à", 1),
            f"{name}\n",
            f"\x1b[31m{name}",
            f"{name}\x00",
            name + "x" * 200,
            f" {name}",
            f"{stem}-{extension}",
            f"{stem}.1{dot}{extension}",
            "\udcff" + name,
            "nul." + extension,
        ]
    )


def replace_with_special_file(world: World, path: str, rng: Random) -> list[FileChange]:
    """Replace a file with a special file such as a device, FIFO or symbolic link."""
    return [(path, None)]


def replace_with_folder(world: World, path: str, rng: Random) -> list[FileChange]:
    """Replace a file with a non-empty folder."""
    return [(path, {"more": b"junk", "core.aaaaaaaa.1.page": _read_bytes(world, path), "d": {}})]


PATH_MUTATIONS: dict[str, PathMutation] = {
    "two files exchanged": swap_files,
    "older version restored": restore_old_version,
    "copied from another network": copy_from_other_network,
    "copied to another path": copy_elsewhere,
    "replaced by its plaintext": remove_encryption,
    "renamed": rename_to_odd_name,
    "duplicated under an odd name": copy_to_odd_name,
    "replaced by a special file": replace_with_special_file,
    "replaced by a folder": replace_with_folder,
}
