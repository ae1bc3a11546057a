"""Faults between machines and the drive: outages, no space, latency, lag and partitions."""

from __future__ import annotations

from collections.abc import Callable

from peer.home.shared_folder import MAX_STALL_MS
from soma_protocol.errors import ShareDeniedError, ShareError, ShareFullError, ShareUnavailableError
from soma_registry import layout
from soma_registry.memory import Node
from tests.simulation.simulator.drive import CALL_MS, Killed, Lag, peek_node
from tests.simulation.simulator.faults import register_fault
from tests.simulation.simulator.faults.files import (
    choose_affected_views,
    choose_file,
    draw_duration_ms,
)
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World
from tests.support.editable_share import EditableShare

WRITE_OPERATIONS = ("place", "remove", "make_folder")


def install_interceptor(
    world: World, views: list[str], duration_ms: int, interceptor: Callable[[str, str], None]
) -> None:
    """Run an interceptor before every drive call of some machines for a limited time.

    Args:
        world: The simulated network.
        views: The owner names of the affected views.
        duration_ms: The simulated time after which the interceptor is removed.
        interceptor: Called with the operation and path; it may raise to fail the call.
    """
    key = f"{world.now_ms} {len(world.injected_faults)}"
    affected = [world.drive.views[owner] for owner in views if owner in world.drive.views]
    for view in affected:
        view.interceptors[key] = interceptor

    def remove() -> None:
        for view in world.drive.views.values():  # Views mounted since then inherited it.
            view.interceptors.pop(key, None)

    world.schedule_recovery(duration_ms, remove)


def make_failing_interceptor(
    error: type[ShareError], text: str, ops: tuple[str, ...] = (), below: str = ""
) -> Callable[[str, str], None]:
    """Return an interceptor that makes matching drive calls raise an error.

    Args:
        error: The exception type to raise.
        text: The error message, which is prefixed with the path.
        ops: The operations to fail, or empty for all.
        below: The path whose subtree fails, or empty for the whole drive.
    """

    def refuse(op: str, path: str) -> None:
        if (not ops or op in ops) and (not below or f"{path}/".startswith(f"{below}/")):
            raise error(f"{path}: {text}")

    return refuse


def maybe_delay_interceptor(
    instance: Instance, rng: SeededRng, interceptor: Callable[[str, str], None]
) -> tuple[Callable[[str, str], None], str]:
    """Randomly make a drive fault start either at once or partway through the next tick.

    Args:
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.
        interceptor: The callback that runs before each drive call and causes the fault.

    Returns:
        The interceptor to install and a suffix for the description of the fault.
    """
    if rng.roll_permille(600):
        return interceptor, ""
    started: list[bool] = []
    step = 1 + rng.randrange(instance.expected_steps)
    # If the tick ends before that step, the interceptor starts with the next slot.
    slot = instance.slot

    def start(phase: str, op: str, path: str, data: bytes) -> None:
        started.append(True)

    def delayed(op: str, path: str) -> None:
        if started or instance.slot > slot:
            interceptor(op, path)

    instance.arm_action(step, start)
    return delayed, f" from step {step} on"


def add_lag(
    world: World,
    instance: Instance,
    rng: SeededRng,
    *,
    new: bool,
    in_listings: bool,
    in_reads: bool,
) -> str | None:
    """Make one or all machines see drive changes late, by up to 30 seconds or two rounds.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.
        new: True to delay new files; False to delay overwrites and removals.
        in_listings: Whether directory listings show the old state.
        in_reads: Whether reads return the old state.

    Returns:
        A description of the fault.
    """
    affects_all = rng.roll_permille(300)
    max_lag_ms = rng.choice((30_000, world.every_ms // 4, 2 * world.every_ms))
    lag = Lag(
        max_ms=max(max_lag_ms, 1),
        new=new,
        replaced=not new,
        in_listings=in_listings,
        in_reads=in_reads,
    )
    views = [world.drive.views[name] for name in sorted(world.drive.views)] if affects_all else []
    views = views or [instance.view]
    for view in views:
        view.lags.insert(0, lag)

    def remove() -> None:
        for view in world.drive.views.values():  # Views mounted since then inherited it.
            view.lags[:] = [other for other in view.lags if other is not lag]

    world.schedule_recovery(draw_duration_ms(world, rng), remove)
    return f"by up to {max_lag_ms // 1000} s, {'all peers' if affects_all else instance.name}"


@register_fault("vanished")
def inject_vanished_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the drive unavailable for a while, with errors or as an empty mount point.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if rng.roll_permille(400):
        return _inject_empty_mount(world, instance, rng)
    views, affected = choose_affected_views(world, instance, rng)
    fail_call = make_failing_interceptor(ShareUnavailableError, "the shared folder is gone")
    interceptor, timing = maybe_delay_interceptor(instance, rng, fail_call)
    install_interceptor(world, views, draw_duration_ms(world, rng), interceptor)
    return f"the drive is unavailable for {affected}{timing}"


def _inject_empty_mount(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Replace a machine's view with an empty mount point, whose writes are lost."""
    view = instance.view
    store = instance.view.store
    if store is not world.drive.store:  # The machine is already partitioned or unmounted.
        return None
    empty_store = EditableShare()

    def unmount(*_: object) -> None:
        if view.store is store:
            view.store = empty_store

    def remount() -> None:
        if view.store is empty_store:
            view.store = store

    if rng.roll_permille(500):
        unmount()
        timing = "now"
    else:
        step = 1 + rng.randrange(instance.expected_steps)
        instance.arm_action(step, unmount)
        timing = f"at step {step}"
    world.schedule_recovery(draw_duration_ms(world, rng), remount)
    return f"the mount point of {instance.name} is empty, {timing}"


@register_fault("full")
def inject_full_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the drive run out of space for a while, for one machine or for all.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    views, affected = choose_affected_views(world, instance, rng)
    refuse = make_failing_interceptor(
        ShareFullError, "no space left on the drive", ("place", "make_folder")
    )
    space_rng = rng.fork("luck")
    nearly_full = rng.roll_permille(300)

    def fail_write(op: str, path: str) -> None:
        if not nearly_full or space_rng.roll_permille(500):
            refuse(op, path)

    interceptor, timing = maybe_delay_interceptor(instance, rng, fail_write)
    install_interceptor(world, views, draw_duration_ms(world, rng), interceptor)
    return f"{'nearly ' if nearly_full else ''}no space left for {affected}{timing}"


@register_fault("read-only")
def inject_read_only_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the whole drive, or one folder such as an inbox, read-only for a while.

    If only an inbox is read-only, its owner must pull messages from the senders' outboxes.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    below = ""
    if rng.roll_permille(600):
        names = [member.name for member in world.list_members() if member is not instance]
        folders = [layout.inbox_folder(name) for name in names] + [layout.CHARTER, layout.ORDERS]
        below = rng.choice(folders)
    views, affected = choose_affected_views(world, instance, rng)
    if below:  # The owner of the folder can still write to it.
        owner = below.split("/")[1] if "/" in below else ""
        views = [view for view in views if view.split(" ")[0] != owner]
    refuse = make_failing_interceptor(
        ShareDeniedError, "read-only file system", WRITE_OPERATIONS, below
    )
    interceptor, timing = maybe_delay_interceptor(instance, rng, refuse)
    install_interceptor(world, views, draw_duration_ms(world, rng), interceptor)
    return f"{below or 'everything'} is read-only for {affected}{timing}"


@register_fault("unreadable")
def inject_io_errors(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make every access to one file or folder fail with an I/O error for a while.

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
    parts = file[0].split("/")
    depth = len(parts) - rng.choice((0, 0, 1, 1, 2))
    path = "/".join(parts[: max(depth, 1)])
    views, affected = choose_affected_views(world, instance, rng)
    fail_call = make_failing_interceptor(ShareUnavailableError, "input/output error", below=path)
    interceptor, timing = maybe_delay_interceptor(instance, rng, fail_call)
    install_interceptor(world, views, draw_duration_ms(world, rng), interceptor)
    return f"{path} cannot be read or written by {affected}{timing}"


@register_fault("frozen")
def inject_hung_drive(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make drive calls hang until the 60-second deadline kills the process.

    An unresponsive server never answers, so only the tick's deadline helps. The fault affects one
    call, or every call for several rounds.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if rng.roll_permille(500):
        step = 1 + rng.randrange(instance.expected_steps)
        instance.arm_action(step, lambda phase, op, path, data: _hang_until_killed(world))
        return f"a call to the drive hangs at step {step}"
    interceptor, timing = maybe_delay_interceptor(
        instance, rng, lambda op, path: _hang_until_killed(world)
    )
    ticks = 1 + rng.randrange(4)
    install_interceptor(world, [instance.view.owner], ticks * world.every_ms, interceptor)
    return f"every call to the drive hangs{timing}, for {ticks} rounds"


def _hang_until_killed(world: World) -> None:
    world.advance_time(MAX_STALL_MS - CALL_MS)
    raise Killed


@register_fault("lost-write")
def inject_lost_write(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the drive acknowledge writes and then lose them, as rclone or dm-flakey can.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    step = 1 + rng.randrange(instance.expected_steps)
    remaining = 1 + rng.randrange(4) // 3 * rng.randrange(8)
    before: dict[str, Node] = {}

    def undo_write(phase: str, op: str, path: str, data: bytes) -> None:
        nonlocal remaining
        store = instance.view.store
        if op == "place" and phase == "before":
            before[path] = peek_node(store, path)
        elif op == "place" and path in before:
            node = before.pop(path)
            if node is None:
                world.drive.remove_node(store, path)
            else:
                world.drive.write_node(store, path, node)
            remaining -= 1
        if remaining:
            instance.arm_action(instance.steps + 1, undo_write)

    instance.arm_action(step, undo_write)
    return f"writes from step {step} on are lost{f', {remaining} times' if remaining > 1 else ''}"


@register_fault("dropped-batch")
def inject_dropped_batch(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a git remote fail pushes for a while, so that whole batches of writes are dropped.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if the drive has no batches.
    """
    return _fail_batches(world, instance, rng, "flush")


@register_fault("lost-reply")
def inject_lost_reply(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a git remote apply batches of writes but lose its replies, so that they seem to fail.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if the drive has no batches.
    """
    return _fail_batches(world, instance, rng, "reply")


def _fail_batches(world: World, instance: Instance, rng: SeededRng, stage: str) -> str | None:
    """Make some or all batches of one machine fail at the stage "flush" or "reply"."""
    if not world.drive.defers_writes:
        return None
    permille = rng.choice((500, 1_000))
    failure_rng = rng.fork("failures")

    def fail_batch(op: str, path: str) -> None:
        if op == stage and failure_rng.roll_permille(permille):
            raise ShareUnavailableError("the connection to the git remote was lost")

    install_interceptor(world, [instance.view.owner], draw_duration_ms(world, rng, 3), fail_batch)
    return f"{permille // 10}% of the batches fail at the {stage}"


@register_fault("late-files")
def inject_late_files(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make new files reach other machines late and out of order, as with Syncthing.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    return add_lag(world, instance, rng, new=True, in_listings=True, in_reads=True)


@register_fault("late-names")
def inject_late_contents(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make new files appear in listings immediately but become readable only later.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    return add_lag(world, instance, rng, new=True, in_listings=False, in_reads=True)


@register_fault("missing-names")
def inject_late_listings(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make new files readable but missing from listings, as with sshfs or rclone.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    return add_lag(world, instance, rng, new=True, in_listings=True, in_reads=False)


@register_fault("stale-reads")
def inject_stale_reads(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make reads return the old content of replaced or removed files, as CIFS caches do.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    return add_lag(world, instance, rng, new=False, in_listings=False, in_reads=True)


@register_fault("partition")
def inject_partition(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Partition the drive, isolating some machines on a separate copy for a while.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    drive = world.drive
    others = sorted(name for name in drive.views if name != instance.view.owner)
    if drive.partitions or any(view.store is not drive.store for view in drive.views.values()):
        return None
    count = 0 if rng.roll_permille(400) else rng.randrange(len(others))
    isolated = [instance.view.owner, *rng.sample(others, count)]
    drive.split(isolated)
    merge_rng = rng.fork("join")
    world.schedule_recovery(
        draw_duration_ms(world, rng, 10), lambda: drive.heal_partition(merge_rng)
    )
    return f"isolated: {', '.join(isolated)}"
