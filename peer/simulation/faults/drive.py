"""What is wrong between machines and their drive: gone, full, read-only, slow, late, cut in two."""

from __future__ import annotations

from collections.abc import Callable

from peer.core.shared_folder import MAX_STALL_MS
from peer.simulation.drive import CALL_MS, Lag, peek_node
from peer.simulation.faults import register_fault
from peer.simulation.faults.files import (
    choose_affected_views,
    choose_file,
    draw_duration_ms,
    remove_node,
    write_node,
)
from peer.simulation.instance import Instance, Killed
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from soma_protocol.errors import ShareDeniedError, ShareError, ShareFullError, ShareUnavailableError
from soma_registry import layout
from soma_registry.memory import MemoryShare, Node

WRITE_OPERATIONS = ("place", "remove", "make_folder")


def install_interceptor(
    world: World, views: list[str], duration_ms: int, interceptor: Callable[[str, str], None]
) -> None:
    """Let a trouble come over machines, until it is over."""
    key = f"{world.now_ms} {len(world.injected_faults)}"
    struck = [world.drive.views[who] for who in views if who in world.drive.views]
    for view in struck:
        view.interceptors[key] = interceptor

    def over() -> None:
        for view in world.drive.views.values():  # who was mounted meanwhile has it, too
            view.interceptors.pop(key, None)

    world.schedule_recovery(duration_ms, over)


def make_failing_interceptor(
    error: type[ShareError], text: str, ops: tuple[str, ...] = (), below: str = ""
) -> Callable[[str, str], None]:
    """The trouble that refuses these operations (none: all) on a path and all below it."""

    def refuse(op: str, path: str) -> None:
        if (not ops or op in ops) and (not below or f"{path}/".startswith(f"{below}/")):
            raise error(f"{path}: {text}")

    return refuse


def maybe_delay_interceptor(
    instance: Instance, rng: SeededRng, interceptor: Callable[[str, str], None]
) -> tuple[Callable[[str, str], None], str]:
    """The same trouble, or one that only begins in the middle of the tick; and words for it."""
    if rng.roll_permille(600):
        return interceptor, ""
    begun: list[bool] = []
    at = 1 + rng.randrange(instance.expected_steps)
    # A tick that ends before it gets there ends the wait, too.
    slot = instance.slot

    def begin(when: str, op: str, path: str, data: bytes) -> None:
        begun.append(True)

    def late(op: str, path: str) -> None:
        if begun or instance.slot > slot:
            interceptor(op, path)

    instance.arm_action(at, begin)
    return late, f" from step {at} on"


def add_lag(
    world: World,
    instance: Instance,
    rng: SeededRng,
    *,
    new: bool,
    in_listings: bool,
    in_reads: bool,
) -> str | None:
    """Let one machine lag, or all; each change by up to half a minute, or up to a round or two."""
    everybody = rng.roll_permille(300)
    most = rng.choice((30_000, world.every_ms // 4, 2 * world.every_ms))
    lag = Lag(
        max_ms=max(most, 1), new=new, replaced=not new, in_listings=in_listings, in_reads=in_reads
    )
    views = [world.drive.views[name] for name in sorted(world.drive.views)] if everybody else []
    views = views or [instance.view]
    for view in views:
        view.lags.insert(0, lag)

    def over() -> None:
        for view in world.drive.views.values():  # who was mounted meanwhile has it, too
            view.lags[:] = [one for one in view.lags if one is not lag]

    world.schedule_recovery(draw_duration_ms(world, rng), over)
    return f"by up to {most // 1000} s, {'everybody' if everybody else instance.name}"


@register_fault
def inject_vanished_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The drive is gone for a while, for one or for all: an error, or an empty mount point."""
    if rng.roll_permille(400):
        return _inject_empty_mount(world, instance, rng)
    views, words = choose_affected_views(world, instance, rng)
    gone = make_failing_interceptor(ShareUnavailableError, "the root is gone")
    trouble, since = maybe_delay_interceptor(instance, rng, gone)
    install_interceptor(world, views, draw_duration_ms(world, rng), trouble)
    return f"the drive is gone for {words}{since}"


def _inject_empty_mount(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Only the folder is left that the drive is mounted on; what is written there is not on it."""
    view = instance.view
    store = instance.view.store
    if store is not world.drive.store:  # cut off already
        return None
    bare = MemoryShare()

    def away(*_: object) -> None:
        if view.store is store:
            view.store = bare

    def back() -> None:
        if view.store is bare:
            view.store = store

    if rng.roll_permille(500):
        away()
        words = "now"
    else:
        at = 1 + rng.randrange(instance.expected_steps)
        instance.arm_action(at, away)
        words = f"at step {at}"
    world.schedule_recovery(draw_duration_ms(world, rng), back)
    return f"the mount point of {instance.name} is empty, {words}"


@register_fault
def inject_full_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The drive has no space left for a while, for one machine's quota or for everybody."""
    views, words = choose_affected_views(world, instance, rng)
    refuse = make_failing_interceptor(
        ShareFullError, "no space left on the drive", ("place", "make_folder")
    )
    luck = rng.fork("luck")
    tight = rng.roll_permille(300)

    def full(op: str, path: str) -> None:
        if not tight or luck.roll_permille(500):
            refuse(op, path)

    trouble, since = maybe_delay_interceptor(instance, rng, full)
    install_interceptor(world, views, draw_duration_ms(world, rng), trouble)
    return f"{'nearly ' if tight else ''}no space left for {words}{since}"


@register_fault
def inject_read_only_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The drive cannot be written for a while: all of it, or one folder (an inbox, the orders …).

    Refuse to write; where only a folder is refused, messages must be fetched (pull delivery).
    """
    below = ""
    if rng.roll_permille(600):
        names = [one.name for one in world.list_members() if one is not instance]
        folders = [layout.inbox_folder(name) for name in names] + [layout.CHARTER, layout.ORDERS]
        below = rng.choice(folders)
    views, words = choose_affected_views(world, instance, rng)
    if below:  # its owner can write there all the same
        owner = below.split("/")[1] if "/" in below else ""
        views = [view for view in views if view.split(" ")[0] != owner]
    refuse = make_failing_interceptor(
        ShareDeniedError, "read-only file system", WRITE_OPERATIONS, below
    )
    trouble, since = maybe_delay_interceptor(instance, rng, refuse)
    install_interceptor(world, views, draw_duration_ms(world, rng), trouble)
    return f"{below or 'everything'} is read-only for {words}{since}"


@register_fault
def inject_io_errors(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A folder or a file gives nothing but errors (EIO) for a while."""
    found = choose_file(world, instance, rng)
    if found is None:
        return None
    parts = found[0].split("/")
    depth = len(parts) - rng.choice((0, 0, 1, 1, 2))
    path = "/".join(parts[: max(depth, 1)])
    views, words = choose_affected_views(world, instance, rng)
    broken = make_failing_interceptor(ShareUnavailableError, "input/output error", below=path)
    trouble, since = maybe_delay_interceptor(instance, rng, broken)
    install_interceptor(world, views, draw_duration_ms(world, rng), trouble)
    return f"{path} cannot be read or written by {words}{since}"


@register_fault
def inject_slow_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Every call of the shared folder takes seconds.

    A listing of 1,000 names took 0.8 s on CIFS, one of 20,000 took 39 s.
    """
    ms_max = min(200 + rng.randrange(8_000), max(world.every_ms // 400, 1))
    pace = rng.fork("pace")
    install_interceptor(
        world,
        [instance.view.owner],
        draw_duration_ms(world, rng, 4),
        lambda op, path: world.advance_time(1 + pace.randrange(ms_max)),
    )
    return f"calls take up to {ms_max} ms"


@register_fault
def inject_hung_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A call of the drive hangs: 60 seconds go by, then the process ends; for a tick or several.

    A frozen server never answers; the deadline of the tick is all that helps.
    """
    if rng.roll_permille(500):
        at = 1 + rng.randrange(instance.expected_steps)
        instance.arm_action(at, lambda when, op, path, data: _hang_until_killed(world))
        return f"a call hangs at step {at}"
    trouble, words = maybe_delay_interceptor(
        instance, rng, lambda op, path: _hang_until_killed(world)
    )
    ticks = 1 + rng.randrange(4)
    install_interceptor(world, [instance.view.owner], ticks * world.every_ms, trouble)
    return f"every call hangs{words}, for {ticks} rounds"


def _hang_until_killed(world: World) -> None:
    world.advance_time(MAX_STALL_MS - CALL_MS)
    raise Killed


@register_fault
def inject_lost_write(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """The drive says that a file is written, and it is not there (rclone, dm-flakey)."""
    at = 1 + rng.randrange(instance.expected_steps)
    left = 1 + rng.randrange(4) // 3 * rng.randrange(8)
    before: dict[str, Node] = {}

    def watch(when: str, op: str, path: str, data: bytes) -> None:
        nonlocal left
        store = instance.view.store
        if op == "place" and when == "before":
            before[path] = peek_node(store, path)
        elif op == "place" and path in before:
            node = before.pop(path)
            remove_node(world, store, path) if node is None else write_node(
                world, store, path, node
            )
            left -= 1
        if left:
            instance.arm_action(instance.steps + 1, watch)

    instance.arm_action(at, watch)
    return f"what is written from step {at} on is lost{f', {left} times' if left > 1 else ''}"


@register_fault
def inject_late_files(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """New files arrive at other machines late and in any order (Syncthing)."""
    return add_lag(world, instance, rng, new=True, in_listings=True, in_reads=True)


@register_fault
def inject_late_contents(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """New files are listed by other machines at once, and can be read only later."""
    return add_lag(world, instance, rng, new=True, in_listings=False, in_reads=True)


@register_fault
def inject_late_listings(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """New files are missing in listings, though they can be read (sshfs, rclone)."""
    return add_lag(world, instance, rng, new=True, in_listings=True, in_reads=False)


@register_fault
def inject_stale_reads(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Replaced files are read as they were before (CIFS: for 30 s), and removed ones, too."""
    return add_lag(world, instance, rng, new=False, in_listings=False, in_reads=True)


@register_fault
def inject_partition(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Some machines are cut off from the others, together, and have a copy of their own."""
    drive = world.drive
    others = sorted(name for name in drive.views if name != instance.view.owner)
    if drive.partitions or any(view.store is not drive.store for view in drive.views.values()):
        return None
    some = 0 if rng.roll_permille(400) else rng.randrange(len(others))
    away = [instance.view.owner, *rng.sample(others, some)]
    drive.split(away)
    join = rng.fork("join")
    world.schedule_recovery(draw_duration_ms(world, rng, 10), lambda: drive.heal_partition(join))
    return f"cut off: {', '.join(away)}"
