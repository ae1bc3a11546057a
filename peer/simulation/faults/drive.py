"""What is wrong between machines and their drive: gone, full, read-only, slow, late, cut in two."""

from __future__ import annotations

from collections.abc import Callable

from peer.core.share import stalled_ms_max
from peer.simulation.chance import Chance
from peer.simulation.drive import Lag, call_ms, peek
from peer.simulation.faults import fault
from peer.simulation.faults.files import pick, put, spans, take, who_is_struck
from peer.simulation.instance import Instance, Killed
from peer.simulation.world import World
from protocol.errors import ShareDeniedError, ShareError, ShareFullError, ShareUnavailableError
from registry import layout
from registry.memory import MemoryShare, Node

WRITES = ("place", "remove", "make_folder")


def troubled(world: World, views: list[str], ms: int, trouble: Callable[[str, str], None]) -> None:
    """Let a trouble come over machines, until it is over."""
    key = f"{world.now_ms} {len(world.strikes)}"
    struck = [world.drive.views[who] for who in views if who in world.drive.views]
    for view in struck:
        view.troubles[key] = trouble

    def over() -> None:
        for view in world.drive.views.values():  # who was mounted meanwhile has it, too
            view.troubles.pop(key, None)

    world.until(ms, over)


def refusing(
    error: type[ShareError], text: str, ops: tuple[str, ...] = (), below: str = ""
) -> Callable[[str, str], None]:
    """The trouble that refuses these operations (none: all) on a path and all below it."""

    def refuse(op: str, path: str) -> None:
        if (not ops or op in ops) and (not below or f"{path}/".startswith(f"{below}/")):
            raise error(f"{path}: {text}")

    return refuse


def from_a_step_on(
    who: Instance, chance: Chance, trouble: Callable[[str, str], None]
) -> tuple[Callable[[str, str], None], str]:
    """The same trouble, or one that only begins in the middle of the tick; and words for it."""
    if chance.hits(600):
        return trouble, ""
    begun: list[bool] = []
    at = 1 + chance.below(who.steps_before)
    # A tick that ends before it gets there ends the wait, too.
    slot = who.slot

    def begin(when: str, op: str, path: str, data: bytes) -> None:
        begun.append(True)

    def late(op: str, path: str) -> None:
        if begun or who.slot > slot:
            trouble(op, path)

    who.arm(at, begin)
    return late, f" from step {at} on"


def lagging(
    world: World, who: Instance, chance: Chance, *, new: bool, listed: bool, read: bool
) -> str | None:
    """Let one machine lag, or all; each change by up to half a minute, or up to a round or two."""
    everybody = chance.hits(300)
    most = chance.pick((30_000, world.every_ms // 4, 2 * world.every_ms))
    lag = Lag(ms_max=max(most, 1), new=new, replaced=not new, listed=listed, read=read)
    views = [world.drive.views[name] for name in sorted(world.drive.views)] if everybody else []
    views = views or [who.view]
    for view in views:
        view.lags.insert(0, lag)

    def over() -> None:
        for view in world.drive.views.values():  # who was mounted meanwhile has it, too
            view.lags[:] = [one for one in view.lags if one is not lag]

    world.until(spans(world, chance), over)
    return f"by up to {most // 1000} s, {'everybody' if everybody else who.name}"


@fault
def vanished(world: World, who: Instance, chance: Chance) -> str | None:
    """The drive is gone for a while, for one or for all: an error, or an empty mount point."""
    if chance.hits(400):
        return _empty_mount(world, who, chance)
    views, words = who_is_struck(world, who, chance)
    gone = refusing(ShareUnavailableError, "the root is gone")
    trouble, since = from_a_step_on(who, chance, gone)
    troubled(world, views, spans(world, chance), trouble)
    return f"the drive is gone for {words}{since}"


def _empty_mount(world: World, who: Instance, chance: Chance) -> str | None:
    """Only the folder is left that the drive is mounted on; what is written there is not on it."""
    view, store = who.view, who.view.store
    if store is not world.drive.store:  # cut off already
        return None
    bare = MemoryShare()

    def away(*_: object) -> None:
        if view.store is store:
            view.store = bare

    def back() -> None:
        if view.store is bare:
            view.store = store

    if chance.hits(500):
        away()
        words = "now"
    else:
        at = 1 + chance.below(who.steps_before)
        who.arm(at, away)
        words = f"at step {at}"
    world.until(spans(world, chance), back)
    return f"the mount point of {who.name} is empty, {words}"


@fault
def full(world: World, who: Instance, chance: Chance) -> str | None:
    """The drive has no space left for a while, for one machine's quota or for everybody."""
    views, words = who_is_struck(world, who, chance)
    refuse = refusing(ShareFullError, "no space left on the drive", ("place", "make_folder"))
    luck = chance.fork("luck")
    tight = chance.hits(300)

    def full(op: str, path: str) -> None:
        if not tight or luck.hits(500):
            refuse(op, path)

    trouble, since = from_a_step_on(who, chance, full)
    troubled(world, views, spans(world, chance), trouble)
    return f"{'nearly ' if tight else ''}no space left for {words}{since}"


@fault
def read_only(world: World, who: Instance, chance: Chance) -> str | None:
    """The drive cannot be written for a while: all of it, or one folder (an inbox, the orders …).

    Refuse to write; where only a folder is refused, messages must be fetched (pull delivery).
    """
    below = ""
    if chance.hits(600):
        names = [one.name for one in world.active() if one is not who]
        folders = [layout.inbox(name) for name in names] + [layout.CHARTER, layout.ORDERS]
        below = chance.pick(folders)
    views, words = who_is_struck(world, who, chance)
    if below:  # its owner can write there all the same
        owner = below.split("/")[1] if "/" in below else ""
        views = [view for view in views if view.split(" ")[0] != owner]
    refuse = refusing(ShareDeniedError, "read-only file system", WRITES, below)
    trouble, since = from_a_step_on(who, chance, refuse)
    troubled(world, views, spans(world, chance), trouble)
    return f"{below or 'everything'} is read-only for {words}{since}"


@fault
def unreadable(world: World, who: Instance, chance: Chance) -> str | None:
    """A folder or a file gives nothing but errors (EIO) for a while."""
    found = pick(world, who, chance)
    if found is None:
        return None
    parts = found[0].split("/")
    depth = len(parts) - chance.pick((0, 0, 1, 1, 2))
    path = "/".join(parts[: max(depth, 1)])
    views, words = who_is_struck(world, who, chance)
    broken = refusing(ShareUnavailableError, "input/output error", below=path)
    trouble, since = from_a_step_on(who, chance, broken)
    troubled(world, views, spans(world, chance), trouble)
    return f"{path} cannot be read or written by {words}{since}"


@fault
def slow(world: World, who: Instance, chance: Chance) -> str | None:
    """Every call of the shared folder takes seconds.

    A listing of 1,000 names took 0.8 s on CIFS, one of 20,000 took 39 s.
    """
    ms_max = min(200 + chance.below(8_000), max(world.every_ms // 400, 1))
    pace = chance.fork("pace")
    troubled(
        world,
        [who.view.who],
        spans(world, chance, 4),
        lambda op, path: world.spend(1 + pace.below(ms_max)),
    )
    return f"calls take up to {ms_max} ms"


@fault
def frozen(world: World, who: Instance, chance: Chance) -> str | None:
    """A call of the drive hangs: 60 seconds go by, then the process ends; for a tick or several.

    A frozen server never answers; the deadline of the tick is all that helps.
    """
    if chance.hits(500):
        at = 1 + chance.below(who.steps_before)
        who.arm(at, lambda when, op, path, data: _hang(world))
        return f"a call hangs at step {at}"
    trouble, words = from_a_step_on(who, chance, lambda op, path: _hang(world))
    ticks = 1 + chance.below(4)
    troubled(world, [who.view.who], ticks * world.every_ms, trouble)
    return f"every call hangs{words}, for {ticks} rounds"


def _hang(world: World) -> None:
    world.spend(stalled_ms_max - call_ms)
    raise Killed


@fault
def lost_write(world: World, who: Instance, chance: Chance) -> str | None:
    """The drive says that a file is written, and it is not there (rclone, dm-flakey)."""
    at = 1 + chance.below(who.steps_before)
    left = 1 + chance.below(4) // 3 * chance.below(8)
    before: dict[str, Node] = {}

    def watch(when: str, op: str, path: str, data: bytes) -> None:
        nonlocal left
        store = who.view.store
        if op == "place" and when == "before":
            before[path] = peek(store, path)
        elif op == "place" and path in before:
            node = before.pop(path)
            take(world, store, path) if node is None else put(world, store, path, node)
            left -= 1
        if left:
            who.arm(who.steps + 1, watch)

    who.arm(at, watch)
    return f"what is written from step {at} on is lost{f', {left} times' if left > 1 else ''}"


@fault
def late_files(world: World, who: Instance, chance: Chance) -> str | None:
    """New files arrive at other machines late and in any order (Syncthing)."""
    return lagging(world, who, chance, new=True, listed=True, read=True)


@fault
def late_names(world: World, who: Instance, chance: Chance) -> str | None:
    """New files are listed by other machines at once, and can be read only later."""
    return lagging(world, who, chance, new=True, listed=False, read=True)


@fault
def missing_names(world: World, who: Instance, chance: Chance) -> str | None:
    """New files are missing in listings, though they can be read (sshfs, rclone)."""
    return lagging(world, who, chance, new=True, listed=True, read=False)


@fault
def stale_reads(world: World, who: Instance, chance: Chance) -> str | None:
    """Replaced files are read as they were before (CIFS: for 30 s), and removed ones, too."""
    return lagging(world, who, chance, new=False, listed=False, read=True)


@fault
def partition(world: World, who: Instance, chance: Chance) -> str | None:
    """Some machines are cut off from the others, together, and have a copy of their own."""
    drive = world.drive
    others = sorted(name for name in drive.views if name != who.view.who)
    if drive.sides or any(view.store is not drive.store for view in drive.views.values()):
        return None
    some = 0 if chance.hits(400) else chance.below(len(others))
    away = [who.view.who, *chance.sample(others, some)]
    drive.split(away)
    join = chance.fork("join")
    world.until(spans(world, chance, 10), lambda: drive.join_sides(join))
    return f"cut off: {', '.join(away)}"
