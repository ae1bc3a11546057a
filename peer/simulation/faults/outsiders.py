"""What somebody does who can write the drive and has no key that counts."""

from __future__ import annotations

from functools import partial

from peer.simulation.drive import peek_node
from peer.simulation.faults import register_fault
from peer.simulation.faults.drive import install_interceptor
from peer.simulation.faults.files import (
    choose_file,
    classify_path,
    draw_duration_ms,
    get_visible_store,
    group_files_by_kind,
    remove_node,
    restore_old_content,
    restore_steward_documents,
    schedule_steward_repair,
    write_node,
)
from peer.simulation.faults.forgeries import (
    ForgedFile,
    forge_card,
    forge_item,
    forge_order,
    forge_page,
    forge_roster,
    forge_steward_document,
    misplace_steward_document,
    replace_signature,
    tamper_with_field,
    tamper_with_steward_document,
)
from peer.simulation.instance import Instance
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from soma_protocol import canonical
from soma_protocol.errors import ShareError
from soma_protocol.messages import Body, Insight, Note, Question
from soma_protocol.signing import Signer
from soma_registry import layout
from soma_registry.layout import PageName
from soma_registry.memory import MemoryShare


@register_fault
def inject_forgery(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """An outsider writes pages, receipts, heartbeats, cards and orders in others' names."""
    signer = Signer(rng.random_bytes(32))
    how = rng.randrange(8)
    if how < 3:
        return _forge_existing_file(world, instance, rng, signer)
    if how < 6:
        return _forge_new_page(world, instance, rng, signer)
    if how == 6:
        path, data = forge_order(world, signer, rng, instance)
    else:
        path, data = forge_roster(world, signer, 2 + rng.randrange(40))
    store = get_visible_store(world, instance)
    if not write_node(world, store, path, data):
        return None
    # It stays a nuisance until a person clears it away.
    world.schedule_recovery(
        draw_duration_ms(world, rng, 8), lambda: _remove_forgery(world, path, data)
    )
    return f"{path}, signed by nobody"


def _forge_existing_file(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> str | None:
    found = choose_file(world, instance, rng)
    if found is None:
        return None
    path, data = found
    how = rng.randrange(3)
    if how == 2:
        other = tamper_with_field(data, rng)
        forged, word = other if other is not None else (None, "")
        text = f"with another {word}"
    else:
        lie = tamper_with_field(data, rng) if rng.roll_permille(500) else None
        forged = replace_signature(data if lie is None else lie[0], signer, use_signer_key=how == 0)
        text = "signed by another key" if how == 0 else "under a signature of somebody else"
    if forged is None or forged == data:
        return None
    write_node(world, get_visible_store(world, instance), path, forged)
    schedule_steward_repair(world, rng, path)
    return f"{path} {text}"


def _forge_new_page(world: World, instance: Instance, rng: SeededRng, signer: Signer) -> str | None:
    """A page in the name of `who`, to a neighbour's inbox or into its own feed."""
    others = [one for one in world.list_members() if one is not instance]
    if not others:
        return None
    reader = rng.choice(others)
    home = instance.home
    audience = rng.choice((reader.identity.address, "all"))
    epoch = (
        home.state.epoch
        if rng.roll_permille(700)
        else canonical.encode_base32(rng.random_bytes(16))
    )
    last = home.sent.get_last_seq(epoch, audience)
    seq = max(1, last + rng.choice((-1, 0, 1, 1, 2)))
    words = f"not by {instance.name}"
    bodies: tuple[Body, ...] = (
        Note(text=words),
        Question(text=words, topics=("tin",)),
        Insight(text=words),
    )
    at = instance.clock.wall_ms()
    item = forge_item(instance.identity.address, rng.choice(bodies), rng, at)
    data = forge_page(world, signer, (instance.identity.address, epoch, audience, seq), [item])
    if rng.roll_permille(500):
        data = replace_signature(data, signer, use_signer_key=False) or data
    page = PageName(instance.name, epoch[:8], seq)
    path = f"{layout.inbox_folder(reader.name)}/{layout.inbox_file_name(page)}"
    if audience == "all":
        path = f"{layout.feed_folder(instance.name)}/{layout.outbox_file_name(page)}"
    if not write_node(world, get_visible_store(world, instance), path, data):
        return None
    return f"{path}, not by {instance.name}"


def _remove_forgery(world: World, path: str, data: bytes) -> None:
    for store in (world.drive.store, *world.drive.partitions):
        if peek_node(store, path) == data:
            remove_node(world, store, path)


@register_fault
def inject_foreign_card(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A card with an outsider's key stands in the place of somebody's card, or of nobody's.

    Whoever admits by the fingerprint that the owner told is not taken in.
    """
    names = [one.name for one in world.list_members()]
    waiting = [one.name for one in world.list_members() if not one.home.state.get_int("beat_seq")]
    name = rng.choice(waiting) if waiting else rng.choice([*names, "mallory"])
    data = forge_card(world, Signer(rng.random_bytes(32)), name)
    if not write_node(world, get_visible_store(world, instance), layout.card_path(name), data):
        return None
    return f"a foreign card of {name}"


@register_fault
def inject_steward_impersonation(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Agents sign as stewards: delegations, revocations, roots, decisions; and replay theirs.

    One file: from what anybody can read, and a key that is in no role of a root.
    """
    # An agent's own key may be tried, too: it is as good as a stranger's.
    signer = Signer(instance.signer.seed if rng.roll_permille(600) else rng.random_bytes(32))
    how = rng.randrange(10)
    found: ForgedFile | None
    if how < 6:
        found = forge_steward_document(world, instance, rng, signer)
    elif how < 8:
        found = tamper_with_steward_document(world, rng, signer)
    else:
        found = misplace_steward_document(world, rng)
    store = get_visible_store(world, instance)
    if found is None or peek_node(store, found[0]) == found[1]:
        return None
    path, data, words = found
    if not write_node(world, store, path, data):
        return None
    # A nuisance until a person clears it away, and puts back what may have stood there.
    world.schedule_recovery(
        draw_duration_ms(world, rng, 8), partial(_remove_forgery, world, path, data)
    )
    schedule_steward_repair(world, rng, path)
    return f"{path}: {words}"


MAX_FLOOD_FILES = 300
MAX_FLOOD_DOCUMENTS = 60  # each is read by everybody at every tick


@register_fault
def inject_file_flood(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """An outsider fills an inbox, the orders or the charter with junk, some hundred files."""
    store = get_visible_store(world, instance)
    folder = rng.choice((layout.inbox_folder(instance.name),) * 3 + (layout.ORDERS, layout.CHARTER))
    inbox = folder not in (layout.ORDERS, layout.CHARTER)
    count = 20 + rng.randrange((MAX_FLOOD_FILES if inbox else MAX_FLOOD_DOCUMENTS) - 20)
    formed = rng.roll_permille(600)
    try:
        if len(store.get_folder_nodes(folder)) > MAX_FLOOD_FILES:
            return None  # that is enough
        if inbox:
            files = _make_junk_messages(world, instance, rng, count)
        else:
            files = _make_junk_documents(folder, rng, count)
        if not formed:
            files = {
                f"{canonical.encode_base32(rng.random_bytes(8))}.tmp": b"junk" for _ in range(count)
            }
        store.get_folder_nodes(folder).update(files)
    except ShareError:
        return None
    if not inbox or not formed:
        world.schedule_recovery(
            draw_duration_ms(world, rng, 8), lambda: _remove_junk(world, store, folder, [*files])
        )
    return f"{count} {'well formed' if formed else 'odd'} names in {folder}"


def _make_junk_messages(
    world: World, instance: Instance, rng: SeededRng, count: int
) -> dict[str, bytes]:
    """Messages to `who` in the names of its neighbours, and of nobody."""
    signer = Signer(rng.random_bytes(32))
    authors = [one.name for one in world.list_members() if one is not instance] + ["mallory"]
    author = f"{rng.choice(authors)}@{instance.identity.cluster}"
    epoch = canonical.encode_base32(rng.random_bytes(16))
    note = forge_item(author, Note(text="flood"), rng, instance.clock.wall_ms())
    place = (author, epoch, instance.identity.address, 1)
    data = forge_page(world, signer, place, [note])
    names = (PageName(author.partition("@")[0], epoch[:8], seq + 1) for seq in range(count))
    return {layout.inbox_file_name(name): data for name in names}


def _make_junk_documents(folder: str, rng: SeededRng, count: int) -> dict[str, bytes]:
    found = {}
    for number in range(count):
        digest = rng.random_bytes(8).hex()
        numbered = f"{number + 2}.roster.{digest[:8]}.json"
        name = f"{digest}.json" if folder == layout.ORDERS else numbered
        found[name] = b'{"signatures":[],"signed":{}}'
    return found


def _remove_junk(world: World, store: MemoryShare, folder: str, names: list[str]) -> None:
    for one in {id(s): s for s in (store, world.drive.store)}.values():
        for name in names:
            remove_node(world, one, f"{folder}/{name}")


MAX_REPLAYED_FILES = 12


@register_fault
def inject_replay(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """An outsider puts back genuine old bytes: heartbeats, receipts, messages, feed pages."""
    kind = rng.choice(("heartbeat", "receipt", "message", "feed"))
    owner = "" if rng.roll_permille(300) else f"peers/{instance.name}/"
    kept = [one for one in world.drive.history if classify_path(one[0]) == kind]
    kept = [one for one in kept if one[0].startswith(owner)]
    if not kept:
        return None
    oldest = rng.roll_permille(300)
    some = kept[:MAX_REPLAYED_FILES]
    chosen = some if oldest else [rng.choice(kept) for _ in range(MAX_REPLAYED_FILES // 2)]
    store = get_visible_store(world, instance)
    done = sum(restore_old_content(world, store, rng, path, data) for path, data in chosen)
    return (
        f"{done} times an old {kind} of {instance.name if owner else 'anybody'}" if done else None
    )


@register_fault
def inject_hidden_orders(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Orders are deleted or overwritten as soon as they appear, for a while."""
    store = world.drive.store
    overwrite = rng.roll_permille(400)
    all_of_them = rng.roll_permille(500)
    try:
        spared = [] if all_of_them else sorted(store.get_folder_nodes(layout.ORDERS))
    except ShareError:
        return None
    hiding = [True]

    def hide(op: str, path: str) -> None:
        if not hiding or not path.startswith(layout.ORDERS) or op == "place":
            return
        try:
            names = sorted(set(store.get_folder_nodes(layout.ORDERS)) - set(spared))
        except ShareError:
            return
        for name in names:
            if not overwrite:
                remove_node(world, store, f"{layout.ORDERS}/{name}")
            elif store.get_folder_nodes(layout.ORDERS)[name] != b"{}":
                write_node(world, store, f"{layout.ORDERS}/{name}", b"{}")

    hide("names", layout.ORDERS)
    views = [world.drive.views[name] for name in sorted(world.drive.views)]
    for view in views:
        view.interceptors["hide-orders"] = hide

    def over() -> None:
        hiding.clear()
        restore_steward_documents(world)

    world.schedule_recovery(draw_duration_ms(world, rng, 8), over)
    how = "overwritten" if overwrite else "deleted"
    return f"{'all' if all_of_them else 'new'} orders are {how}"


@register_fault
def inject_deleted_receipts(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Receipts are deleted, once or for a while: of one reader, or of everybody.

    Its authors keep their messages in the shared folder until they see a receipt again.
    """
    below = layout.PEERS if rng.roll_permille(300) else layout.peer_folder(instance.name)
    store = get_visible_store(world, instance)
    once = [
        path
        for path, _ in group_files_by_kind(world, instance).get("receipt", [])
        if path.startswith(below)
    ]
    for path in once:
        remove_node(world, store, path)
    words = "everybody" if below == layout.PEERS else instance.name
    if rng.roll_permille(500):
        return f"{len(once)} of {words}" if once else None

    def delete(op: str, path: str) -> None:
        if op == "read" and "/receipts/" in path and path.startswith(f"{below}/"):
            remove_node(world, store, path)

    install_interceptor(world, sorted(world.drive.views), draw_duration_ms(world, rng, 4), delete)
    return f"all of {words}, for a while"
