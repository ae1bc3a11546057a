"""Attacks by an outsider who can write to the drive but has no admitted signing key."""

from __future__ import annotations

from functools import partial

from soma_protocol import canonical
from soma_protocol.errors import ShareError
from soma_protocol.messages import Body, Insight, Note, Question
from soma_protocol.signing import Signer
from soma_registry import layout
from soma_registry.layout import PageName
from tests.simulation.simulator.drive import peek_node
from tests.simulation.simulator.faults import register_fault
from tests.simulation.simulator.faults.drive import install_interceptor
from tests.simulation.simulator.faults.files import (
    choose_plaintext,
    classify_path,
    draw_duration_ms,
    get_visible_store,
    group_files_by_kind,
    restore_old_content,
    restore_steward_documents,
    schedule_steward_repair,
    write_as_insider,
)
from tests.simulation.simulator.faults.forgeries import (
    advance_number,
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
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World


@register_fault("forge")
def inject_forgery(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Forge a page, receipt, heartbeat, card, order or roster as an outsider.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    signer = Signer(rng.random_bytes(32))
    variant = rng.randrange(8)
    if variant < 3:
        return _forge_existing_file(world, instance, rng, signer)
    if variant < 6:
        return _forge_new_page(world, instance, rng, signer)
    if variant == 6:
        path, data = forge_order(world, signer, rng, instance)
    else:
        path, data = forge_roster(world, signer, 2 + rng.randrange(40))
    store = get_visible_store(world, instance)
    if not world.drive.write_node(store, path, data):
        return None
    # The forgery stays until an operator removes it.
    world.schedule_recovery(
        draw_duration_ms(world, rng, 8), lambda: _remove_forgery(world, path, data)
    )
    return f"{path}, signed by an outsider"


def _forge_existing_file(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> str | None:
    """Modify or re-sign an existing file."""
    file = choose_plaintext(world, instance, rng)
    if file is None:
        return None
    path, data = file
    variant = rng.randrange(3)
    if variant == 2:
        tampered = tamper_with_field(data, rng)
        forged, field = tampered if tampered is not None else (None, "")
        description = f"with a different {field}"
    else:
        modified = tamper_with_field(data, rng) if rng.roll_permille(500) else None
        is_replaced_in_place = classify_path(path) in ("heartbeat", "receipt")
        newer = advance_number(data) if is_replaced_in_place else data
        forged = replace_signature(
            newer if modified is None else modified[0], signer, use_signer_key=variant == 0
        )
        description = "signed by another key" if variant == 0 else "with a copied signature"
    if forged is None or forged == data:
        return None
    write_as_insider(world, instance, path, forged)
    schedule_steward_repair(world, rng, path)
    return f"{path} {description}"


def _forge_new_page(world: World, instance: Instance, rng: SeededRng, signer: Signer) -> str | None:
    """Forge a page in a peer's name, in a neighbour's inbox or in the peer's own feed."""
    others = [member for member in world.list_members() if member is not instance]
    if not others:
        return None
    recipient = rng.choice(others)
    home = instance.home
    audience = rng.choice((recipient.identity.address, "all"))
    epoch = (
        home.state.epoch
        if rng.roll_permille(700)
        else canonical.encode_base32(rng.random_bytes(16))
    )
    last = home.sent.get_last_seq(epoch, audience)
    seq = max(1, last + rng.choice((-1, 0, 1, 1, 2)))
    text = f"not by {instance.name}"
    bodies: tuple[Body, ...] = (
        Note(text=text),
        Question(text=text, topics=("tin",)),
        Insight(text=text),
    )
    now_ms = instance.clock.wall_ms()
    item = forge_item(instance.identity.address, rng.choice(bodies), rng, now_ms)
    data = forge_page(world, signer, (instance.identity.address, epoch, audience, seq), [item])
    if rng.roll_permille(500):
        data = replace_signature(data, signer, use_signer_key=False) or data
    page = PageName(instance.name, epoch[:8], seq)
    path = f"{layout.inbox_folder(recipient.name)}/{layout.inbox_file_name(page)}"
    if audience == "all":
        path = f"{layout.feed_folder(instance.name)}/{layout.outbox_file_name(page)}"
    if not write_as_insider(world, instance, path, data):
        return None
    return f"{path}, forged in the name of {instance.name}"


def _remove_forgery(world: World, path: str, data: bytes) -> None:
    for store in (world.drive.store, *world.drive.partitions):
        if peek_node(store, path) == data:
            world.drive.remove_node(store, path)


@register_fault("usurp")
def inject_steward_impersonation(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Forge, modify or misplace a steward document without holding a steward's key.

    The attacker writes one file, using only public data and a key that has no role in the root.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    # A member's own key has no more steward authority than a stranger's.
    signer = Signer(instance.signer.seed if rng.roll_permille(600) else rng.random_bytes(32))
    variant = rng.randrange(10)
    if variant < 6:
        forgery = forge_steward_document(world, instance, rng, signer)
    elif variant < 8:
        forgery = tamper_with_steward_document(world, rng, signer)
    else:
        forgery = misplace_steward_document(world, rng)
    store = get_visible_store(world, instance)
    if peek_node(store, forgery[0]) == forgery[1]:
        return None
    path, data, description = forgery
    if not world.drive.write_node(store, path, data):
        return None
    # The forgery stays until an operator removes it and restores any overwritten document.
    world.schedule_recovery(
        draw_duration_ms(world, rng, 8), partial(_remove_forgery, world, path, data)
    )
    schedule_steward_repair(world, rng, path)
    return f"{path}: {description}"


MAX_REPLAYED_FILES = 12


@register_fault("replay")
def inject_replay(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Replay old genuine heartbeats, receipts, messages or feed pages.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    kind = rng.choice(("heartbeat", "receipt", "message", "feed"))
    owner = "" if rng.roll_permille(300) else f"peers/{instance.name}/"
    history = [entry for entry in world.drive.history if classify_path(entry[0]) == kind]
    history = [entry for entry in history if entry[0].startswith(owner)]
    if not history:
        return None
    use_oldest = rng.roll_permille(300)
    oldest_files = history[:MAX_REPLAYED_FILES]
    chosen = (
        oldest_files
        if use_oldest
        else [rng.choice(history) for _ in range(MAX_REPLAYED_FILES // 2)]
    )
    store = get_visible_store(world, instance)
    restored = sum(restore_old_content(world, store, rng, path, data) for path, data in chosen)
    return (
        f"{restored} old {kind} files of {instance.name if owner else 'any peer'}"
        if restored
        else None
    )


@register_fault("hide-orders")
def inject_hidden_orders(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Delete or overwrite halt and resume orders as soon as they appear, for a while.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    store = world.drive.store
    overwrite = rng.roll_permille(400)
    hide_all = rng.roll_permille(500)
    try:
        spared = [] if hide_all else sorted(store.get_folder_nodes(layout.ORDERS))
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
                world.drive.remove_node(store, f"{layout.ORDERS}/{name}")
            elif store.get_folder_nodes(layout.ORDERS)[name] != b"{}":
                world.drive.write_node(store, f"{layout.ORDERS}/{name}", b"{}")

    hide("names", layout.ORDERS)
    views = [world.drive.views[name] for name in sorted(world.drive.views)]
    for view in views:
        view.interceptors["hide-orders"] = hide

    def stop_hiding() -> None:
        hiding.clear()
        restore_steward_documents(world)

    world.schedule_recovery(draw_duration_ms(world, rng, 8), stop_hiding)
    method = "overwritten" if overwrite else "deleted"
    return f"{'all' if hide_all else 'new'} halt and resume orders are {method}"


@register_fault("delete-receipts")
def inject_deleted_receipts(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Delete the receipts of one peer or all peers, once or repeatedly.

    Authors must keep their messages in the shared folder until they see a receipt again.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    below = layout.PEERS if rng.roll_permille(300) else layout.peer_folder(instance.name)
    store = get_visible_store(world, instance)
    paths = [
        path
        for path, _ in group_files_by_kind(world, instance).get("receipt", [])
        if path.startswith(below)
    ]
    for path in paths:
        world.drive.remove_node(store, path)
    affected = "all peers" if below == layout.PEERS else instance.name
    if rng.roll_permille(500):
        return f"{len(paths)} receipts of {affected}" if paths else None

    def delete(op: str, path: str) -> None:
        if op == "read" and "/receipts/" in path and path.startswith(f"{below}/"):
            world.drive.remove_node(store, path)

    install_interceptor(world, sorted(world.drive.views), draw_duration_ms(world, rng, 4), delete)
    return f"all receipts of {affected} are deleted for a while"
