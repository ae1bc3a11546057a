"""The doctor: checks everything that a peer depends on, and says how to fix whatever is wrong.

Rules: each check is a function that yields findings and changes nothing; one that fails never keeps
the others from being made. What it writes into the shared folder is a probe, which it removes
again. A finding carries with it how to fix it where that is safe (`findings.mend`).
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress

from peer.core import keys, lock, settings
from peer.core.clock import Clock
from peer.core.share import open_share, watch
from peer.delivery.own_key import mend_of
from peer.governance.verify import open_marker
from peer.health import drives, fixes, streams, textfile
from peer.health.findings import Finding, Findings, bad, fault, ok, warn
from peer.health.sandbox import check_sandbox
from peer.health.share_permissions import check_share_permissions
from peer.storage import Home, home_in
from peer.storage.filesystem import check_home, kind_of, network_kind
from peer.storage.paths import Identity, identities, is_stream, refusal
from protocol.errors import (
    HomeError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    UsageError,
)
from registry import layout, peer_folder, steward_documents
from registry.probe import probe
from registry.share import Share

PACKAGES = ("peer", "protocol", "registry")
PYTHON_MIN = (3, 11)
clock_back_ms_max = 60_000
skew_ms_max = 120_000
free_bytes_min = 64 * 1024 * 1024


def examine(
    home: str,
    mine: Sequence[tuple[str, Identity]],
    clock: Clock,
    faults: Iterable[HomeError] = (),
) -> list[Finding]:
    """Every check of the machine, the home, and those of its identities that are meant.

    `faults`: identities that are too damaged to be among `mine`.
    """
    found = [*_python(), *_packages(), *_home(home), *_steward_keys(home, clock)]
    shown = textfile.places(home)
    found += [fault("identity", error) for error in faults]
    mine = list(mine)
    found += check_sandbox(mine)
    for folder, identity in mine:
        found += _key(folder, identity)
        found += _settings(folder, identity)
        found += fixes.rights(identity.name, folder, shown)
        found += textfile.check(identity.name, folder)
        found += _database(folder, identity, clock)
        found += _drive(home, identity)
        found += _share(identity, clock, folder)
    members = [*mine, *identities(home, "stewards", faults=[])]
    for identity in {identity.share: identity for _, identity in members}.values():
        found += check_share_permissions(identity)
    return found


def worst_exit(found: Iterable[Finding]) -> int:
    """0 where nothing is bad; 5 where a shared folder is, 1 where only other things are."""
    return max((finding.exit for finding in found), default=0)


def _python() -> Findings:
    version = ".".join(map(str, sys.version_info[:3]))
    if sys.version_info[:2] < PYTHON_MIN:
        yield bad("python", f"Python {version} is too old", "install Python 3.11 or newer")
    else:
        yield ok("python", f"Python {version}")


def _packages() -> Findings:
    """Old distributions on the package index own the names of our packages and can hide ours."""
    origins = {}
    for name in PACKAGES:
        file = str(importlib.import_module(name).__file__)
        origins[name] = os.path.dirname(os.path.dirname(os.path.abspath(file)))
    if len(set(origins.values())) == 1:
        yield ok("packages", f"installed in {origins['peer']}")
        return
    yield bad(
        "packages",
        ", ".join(f"{name} from {origin}" for name, origin in origins.items()),
        f"another package of that name hides ours: `{sys.executable} -m pip uninstall peer protocol"
        " registry`, then install soma-network again",
    )


def _home(home: str) -> Findings:
    if not os.path.isdir(home):
        mend = (
            "`peer init DIR` creates a network; `peer join DIR --code CODE` joins one, with the"
            " code that a steward's `peer invite` prints"
        )
        yield warn("home", f"nothing is set up here: {home} does not exist yet", mend)
        return
    if open_ones := [*fixes.rights_of_home(home, textfile.places(home))]:
        yield from open_ones
    elif (remedy := refusal(home)) is not None:
        yield bad("home", f"nothing can be written to the disk of {home}", remedy)
    elif not os.access(home, os.W_OK | os.X_OK):
        mend = "run this as its owner, or name another home with --home"
        yield bad("home", f"{home} cannot be written", mend)
    else:
        yield ok("home", home)
    yield from _room("home", home)


def _drive(home: str, identity: Identity) -> Findings:
    try:
        warning = check_home(home, identity.share)
    except UsageError as error:
        mend = "move it, join again with a new key, and ask a steward for `peer admit --reuse`"
        yield bad("home", str(error).partition(";")[0], mend)
        return
    if warning is not None:
        mend = "move it to a disk of this machine and name it with PEER_HOME"
        yield warn("home", warning.partition(";")[0], mend)


def _steward_keys(home: str, clock: Clock) -> Findings:
    """Whatever runs beside a steward's key can sign as the steward."""
    faults: list[HomeError] = []
    agents = ", ".join(identity.name for _, identity in identities(home, "peers", faults=[]))
    stewards = identities(home, "stewards", faults=faults)
    yield from (fault("steward key", error) for error in faults)
    for folder, steward in stewards:
        try:
            guard = "encrypted with a passphrase" if keys.is_encrypted(folder) else "not encrypted"
        except HomeError as error:
            yield fault("steward key", error)
            continue
        yield from fixes.rights(steward.name, folder)
        if not keys.has_backup(folder, steward.key):
            yield warn(
                "backup",
                f"the key of {steward.name} has no backup: without it nobody is admitted or halted",
                "`peer steward backup DIR` makes one; `peer steward backup --done` if you have one",
            )
        text = f"the key of {steward.name} is {guard}"
        if agents:
            yield warn(
                "steward key",
                f"{text}, and peers use the same home: {agents}",
                "fine for trying out; for real work keep stewards/ in the home of an account that"
                " no agent uses",
            )
        else:
            yield ok("steward key", text)
            yield from _share(steward, clock)


def _key(folder: str, identity: Identity) -> Findings:
    check = f"{identity.name}: key"
    try:
        signer = keys.load_key(folder)
    except HomeError as error:
        yield fault(check, error)
        return
    if signer.key == identity.key:
        yield ok(check, "only its owner can read it")
    else:
        text = f"the key in {folder} is not the one that {identity.name} joined with"
        yield bad(check, text, "restore it from a backup")


def _settings(folder: str, identity: Identity) -> Findings:
    check = f"{identity.name}: settings"
    try:
        settings.load(folder, os.environ).schedule.timetable(identity.address)
    except UsageError as error:
        found = fault(check, error)._replace(exit=1)
        path = os.path.join(folder, settings.FILE)
        yield (
            found if found.mend else found._replace(mend=f"change it in {path} or where it is set")
        )
    else:
        yield ok(check, "valid")


def _database(folder: str, identity: Identity, clock: Clock) -> Findings:
    check = f"{identity.name}: database"
    try:
        home = home_in(folder)
        try:
            home.db.check()
            yield ok(check, "intact")
            yield from _paused(identity, home)
            yield from _clock(identity, home, clock)
        finally:
            home.close()
    except HomeError as error:
        yield fault(check, error)


def _paused(identity: Identity, home: Home) -> Findings:
    if home.state.text("moved") is not None:
        mend = "import it on the other machine; or run `peer repair` to use it here again"
        yield warn(f"{identity.name}: moved", "it was exported, and is stopped here", mend)
    why = home.state.text("paused")
    if why is not None:
        yield bad(f"{identity.name}: paused", why, mend_of(home))


def _clock(identity: Identity, home: Home, clock: Clock) -> Findings:
    check = f"{identity.name}: clock"
    behind = home.state.number("last_wall") - clock.wall_ms()
    ahead = _others_ahead(home)
    if behind > clock_back_ms_max:
        mend = "set the clock, for instance with `timedatectl set-ntp true`; nothing was lost"
        yield bad(check, f"it is {behind // 1000} s behind the time of the last tick", mend)
    elif ahead > skew_ms_max:
        mend = "set the clock; nothing depends on it, but the times shown are wrong"
        yield warn(check, f"it is {ahead // 1000} s behind the clocks of the others", mend)
    else:
        yield ok(check, "agrees with the others")


def _others_ahead(home: Home) -> int:
    """By how many ms the middle one of three or more others dates its beat after I saw it."""
    rows = home.neighbours.all().values()
    ahead = sorted(row.at - row.seen_wall for row in rows)
    return int(ahead[len(ahead) // 2]) if len(ahead) >= 3 else 0


def _share(identity: Identity, clock: Clock, folder: str | None = None) -> Findings:
    """`folder` is that of a peer, which has files of its own in the shared folder."""
    check = f"{identity.name}: folder"
    try:
        drive = open_share(identity.share, identity.name)
        share = watch(drive, clock)
        data = steward_documents.fetch_marker(share)
        open_marker(data, identity.network, identity.cluster)
        yield ok(check, f"{identity.share} is the right network")
        documents = sum(1 for _ in steward_documents.documents(share))
        yield ok(check, f"{documents} documents of stewards can be read")
        if folder is not None:
            yield from _own_part(share, identity, folder, clock)
        on_drive = not is_stream(identity.share)
        yield from _room(check, identity.share) if on_drive else streams.stream(identity)
    except (ShareError, UsageError) as error:
        if identity.for_link and isinstance(error, ShareUnavailableError):
            yield warn(
                check, f"{identity.share} is away", "unless it lies on a stick: " + str(error)
            )
        else:
            yield fault(check, error)


def _own_part(share: Share, identity: Identity, folder: str, clock: Clock) -> Findings:
    yield from fixes.own_folders(share, identity)
    yield from fixes.card(share, identity, folder, clock)
    on_drive = not is_stream(identity.share)
    if on_drive:
        yield from fixes.root_of_share(identity)
    with suppress(HomeError), closing(home_in(folder)) as home:
        yield from fixes.heartbeat(share, identity, home)
    if on_drive:
        yield from fixes.leftovers(identity, folder)
    try:
        with lock.held(folder) as alone:
            # A tick that is running probes for itself, and our probe would spoil that.
            if alone:
                yield from _probe_write(share, identity)
                if on_drive:
                    yield from _tried(identity, clock)
    except HomeError as error:
        yield fault(f"{identity.name}: lock", error)


def _probe_write(share: Share, identity: Identity) -> Findings:
    check = f"{identity.name}: folder"
    try:
        heard = peer_folder.probe_write(share, identity.name, b"doctor")
    except ShareDeniedError as error:
        mend = f"let this user own peers/{identity.name}, or mount the drive writable"
        text = f"its own folder cannot be written ({error})"
        yield Finding(check, "bad", text, mend, error.exit_code)
        return
    if heard:
        kind = network_kind(identity.share) or "local folder"
        yield ok(check, f"can be written and read ({kind})")
    else:
        yield Finding(check, "bad", "other bytes were read than written", "check the drive", 5)


def _tried(identity: Identity, clock: Clock) -> Findings:
    """What kind of drive it is, and what it turned out to do worse than a local disk."""
    check = f"{identity.name}: drive"
    type_ = kind_of(identity.share)
    kind = drives.kind_of_drive(type_, identity.share)
    own = os.path.join(identity.share, *layout.peer_folder(identity.name).split("/"))
    tried = probe(own, clock.monotonic_ms)
    watched = "changes are seen at once"
    if drives.watching(kind, tried) == "polling":
        watched = f"changes are looked for every {drives.POLL_SECONDS} s"
    expect = f"; {kind.expect}" if kind.expect else ""
    yield ok(check, f"looks like {kind.called} ({type_ or 'unknown'}): {watched}{expect}")
    for weakness in drives.weaknesses(tried):
        mend = "nothing is lost: every message is sent again until its reader has confirmed it"
        yield warn(check, weakness, mend)


def _room(check: str, path: str) -> Findings:
    if not hasattr(os, "statvfs"):
        return
    drive = os.statvfs(path)
    if drive.f_bavail * drive.f_frsize < free_bytes_min:
        text = f"less than {free_bytes_min >> 20} MiB are free at {path}"
        yield warn(
            check, text, "free some space; messages that cannot be delivered wait in the home"
        )
