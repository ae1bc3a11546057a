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
from peer.core.shared_folder import open_share, start_watchdog
from peer.delivery.key_state import describe_pause_fix
from peer.governance.verify_documents import open_marker
from peer.health.doctor import drives, fixes, nats, textfile
from peer.health.doctor.findings import (
    Finding,
    Findings,
    finding_bad,
    finding_from_error,
    finding_ok,
    finding_warn,
)
from peer.health.doctor.sandbox import check_sandbox
from peer.health.doctor.share_permissions import check_share_permissions
from peer.storage import Home, open_home_in
from peer.storage.drive_type import check_home_location, get_filesystem_type, get_network_drive_type
from peer.storage.paths import Identity, diagnose_unwritable_disk, is_nats_url, list_identities
from soma_protocol.errors import (
    HomeError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    UsageError,
)
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.interface import Share
from soma_registry.probe import probe_drive

PACKAGES = ("peer", "soma_protocol", "soma_registry")
MIN_PYTHON_VERSION = (3, 11)
MAX_CLOCK_ROLLBACK_MS = 60_000
MAX_CLOCK_SKEW_MS = 120_000
MIN_FREE_BYTES = 64 * 1024 * 1024


def run_diagnostics(
    home: str,
    local_peers: Sequence[tuple[str, Identity]],
    clock: Clock,
    errors: Iterable[HomeError] = (),
) -> list[Finding]:
    """Every check of the machine, the home, and those of its identities that are meant.

    `faults`: identities that are too damaged to be among `mine`.
    """
    found = [
        *_check_python(),
        *_check_packages(),
        *_check_home_folder(home),
        *_check_steward_keys(home, clock),
    ]
    shown = textfile.list_metrics_paths(home)
    found += [finding_from_error("identity", error) for error in errors]
    local_peers = list(local_peers)
    found += check_sandbox(local_peers)
    for folder, identity in local_peers:
        found += _check_key(folder, identity)
        found += _check_settings(folder, identity)
        found += fixes.check_identity_permissions(identity.name, folder, shown)
        found += textfile.check_metrics_path(identity.name, folder)
        found += _check_database(folder, identity, clock)
        found += _check_home_drive(home, identity)
        found += _check_share(identity, clock, folder)
    members = [*local_peers, *list_identities(home, "stewards", errors=[])]
    for identity in {identity.share: identity for _, identity in members}.values():
        found += check_share_permissions(identity)
    return found


def get_exit_code(findings: Iterable[Finding]) -> int:
    """0 where nothing is bad; 5 where a shared folder is, 1 where only other things are."""
    return max((finding.exit for finding in findings), default=0)


def _check_python() -> Findings:
    version = ".".join(map(str, sys.version_info[:3]))
    if sys.version_info[:2] < MIN_PYTHON_VERSION:
        yield finding_bad("python", f"Python {version} is too old", "install Python 3.11 or newer")
    else:
        yield finding_ok("python", f"Python {version}")


def _check_packages() -> Findings:
    """Old distributions on the package index own the names of our packages and can hide ours."""
    origins = {}
    for name in PACKAGES:
        file = str(importlib.import_module(name).__file__)
        origins[name] = os.path.dirname(os.path.dirname(os.path.abspath(file)))
    if len(set(origins.values())) == 1:
        yield finding_ok("packages", f"installed in {origins['peer']}")
        return
    yield finding_bad(
        "packages",
        ", ".join(f"{name} from {origin}" for name, origin in origins.items()),
        f"another package of that name hides ours: `{sys.executable} -m pip uninstall peer protocol"
        " registry`, then install soma-network again",
    )


def _check_home_folder(home: str) -> Findings:
    if not os.path.isdir(home):
        mend = (
            "`peer init DIR` creates a network; `peer join DIR --code CODE` joins one, with the"
            " code that a steward's `peer invite` prints"
        )
        yield finding_warn("home", f"nothing is set up here: {home} does not exist yet", mend)
        return
    if open_ones := [*fixes.check_home_permissions(home, textfile.list_metrics_paths(home))]:
        yield from open_ones
    elif (remedy := diagnose_unwritable_disk(home)) is not None:
        yield finding_bad("home", f"nothing can be written to the disk of {home}", remedy)
    elif not os.access(home, os.W_OK | os.X_OK):
        mend = "run this as its owner, or name another home with --home"
        yield finding_bad("home", f"{home} cannot be written", mend)
    else:
        yield finding_ok("home", home)
    yield from _check_free_space("home", home)


def _check_home_drive(home: str, identity: Identity) -> Findings:
    try:
        warning = check_home_location(home, identity.share)
    except UsageError as error:
        mend = "move it, join again with a new key, and ask a steward for `peer admit --reuse`"
        yield finding_bad("home", str(error).partition(";")[0], mend)
        return
    if warning is not None:
        mend = "move it to a disk of this machine and name it with PEER_HOME"
        yield finding_warn("home", warning.partition(";")[0], mend)


def _check_steward_keys(home: str, clock: Clock) -> Findings:
    """Whatever runs beside a steward's key can sign as the steward."""
    faults: list[HomeError] = []
    agents = ", ".join(identity.name for _, identity in list_identities(home, "peers", errors=[]))
    stewards = list_identities(home, "stewards", errors=faults)
    yield from (finding_from_error("steward key", error) for error in faults)
    for folder, steward in stewards:
        try:
            guard = (
                "encrypted with a passphrase" if keys.is_key_encrypted(folder) else "not encrypted"
            )
        except HomeError as error:
            yield finding_from_error("steward key", error)
            continue
        yield from fixes.check_identity_permissions(steward.name, folder)
        if not keys.has_backup(folder, steward.key):
            yield finding_warn(
                "backup",
                f"the key of {steward.name} has no backup: without it nobody is admitted or halted",
                "`peer steward backup DIR` makes one; `peer steward backup --done` if you have one",
            )
        text = f"the key of {steward.name} is {guard}"
        if agents:
            yield finding_warn(
                "steward key",
                f"{text}, and peers use the same home: {agents}",
                "fine for trying out; for real work keep stewards/ in the home of an account that"
                " no agent uses",
            )
        else:
            yield finding_ok("steward key", text)
            yield from _check_share(steward, clock)


def _check_key(folder: str, identity: Identity) -> Findings:
    check = f"{identity.name}: key"
    try:
        signer = keys.load_key(folder)
    except HomeError as error:
        yield finding_from_error(check, error)
        return
    if signer.key == identity.key:
        yield finding_ok(check, "only its owner can read it")
    else:
        text = f"the key in {folder} is not the one that {identity.name} joined with"
        yield finding_bad(check, text, "restore it from a backup")


def _check_settings(folder: str, identity: Identity) -> Findings:
    check = f"{identity.name}: settings"
    try:
        settings.load_settings(folder, os.environ).schedule.build_timetable(identity.address)
    except UsageError as error:
        found = finding_from_error(check, error)._replace(exit=1)
        path = os.path.join(folder, settings.SETTINGS_FILE)
        yield (
            found if found.mend else found._replace(mend=f"change it in {path} or where it is set")
        )
    else:
        yield finding_ok(check, "valid")


def _check_database(folder: str, identity: Identity, clock: Clock) -> Findings:
    check = f"{identity.name}: database"
    try:
        home = open_home_in(folder)
        try:
            home.db.check_integrity()
            yield finding_ok(check, "intact")
            yield from _check_paused(identity, home)
            yield from _check_clock(identity, home, clock)
        finally:
            home.close()
    except HomeError as error:
        yield finding_from_error(check, error)


def _check_paused(identity: Identity, home: Home) -> Findings:
    if home.state.get_text("moved") is not None:
        mend = "import it on the other machine; or run `peer repair` to use it here again"
        yield finding_warn(f"{identity.name}: moved", "it was exported, and is stopped here", mend)
    why = home.state.get_text("paused")
    if why is not None:
        yield finding_bad(f"{identity.name}: paused", why, describe_pause_fix(home))


def _check_clock(identity: Identity, home: Home, clock: Clock) -> Findings:
    check = f"{identity.name}: clock"
    behind = home.state.get_int("last_wall") - clock.wall_ms()
    ahead = _get_median_skew_ms(home)
    if behind > MAX_CLOCK_ROLLBACK_MS:
        mend = "set the clock, for instance with `timedatectl set-ntp true`; nothing was lost"
        yield finding_bad(check, f"it is {behind // 1000} s behind the time of the last tick", mend)
    elif ahead > MAX_CLOCK_SKEW_MS:
        mend = "set the clock; nothing depends on it, but the times shown are wrong"
        yield finding_warn(check, f"it is {ahead // 1000} s behind the clocks of the others", mend)
    else:
        yield finding_ok(check, "agrees with the others")


def _get_median_skew_ms(home: Home) -> int:
    """By how many ms the middle one of three or more others dates its beat after I saw it."""
    rows = home.neighbours.all().values()
    ahead = sorted(row.at - row.seen_wall for row in rows)
    return int(ahead[len(ahead) // 2]) if len(ahead) >= 3 else 0


def _check_share(identity: Identity, clock: Clock, folder: str | None = None) -> Findings:
    """`folder` is that of a peer, which has files of its own in the shared folder."""
    check = f"{identity.name}: folder"
    try:
        drive = open_share(identity.share, identity.name)
        share = start_watchdog(drive, clock)
        data = steward_documents.fetch_marker(share)
        open_marker(data, identity.network, identity.cluster)
        yield finding_ok(check, f"{identity.share} is the right network")
        documents = sum(1 for _ in steward_documents.iter_document_paths(share))
        yield finding_ok(check, f"{documents} documents of stewards can be read")
        if folder is not None:
            yield from _check_own_files(share, identity, folder, clock)
        on_drive = not is_nats_url(identity.share)
        yield from (
            _check_free_space(check, identity.share)
            if on_drive
            else nats.check_nats_stream(identity)
        )
    except (ShareError, UsageError) as error:
        if identity.for_link and isinstance(error, ShareUnavailableError):
            yield finding_warn(
                check, f"{identity.share} is away", "unless it lies on a stick: " + str(error)
            )
        else:
            yield finding_from_error(check, error)


def _check_own_files(share: Share, identity: Identity, folder: str, clock: Clock) -> Findings:
    yield from fixes.check_own_folders(share, identity)
    yield from fixes.check_card(share, identity, folder, clock)
    on_drive = not is_nats_url(identity.share)
    if on_drive:
        yield from fixes.check_share_root(identity)
    with suppress(HomeError), closing(open_home_in(folder)) as home:
        yield from fixes.check_heartbeat(share, identity, home)
    if on_drive:
        yield from fixes.check_leftover_files(identity, folder)
    try:
        with lock.try_acquire(folder) as alone:
            # A tick that is running probes for itself, and our probe would spoil that.
            if alone:
                yield from _probe_write(share, identity)
                if on_drive:
                    yield from _probe_drive(identity, clock)
    except HomeError as error:
        yield finding_from_error(f"{identity.name}: lock", error)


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
        kind = get_network_drive_type(identity.share) or "local folder"
        yield finding_ok(check, f"can be written and read ({kind})")
    else:
        yield Finding(check, "bad", "other bytes were read than written", "check the drive", 5)


def _probe_drive(identity: Identity, clock: Clock) -> Findings:
    """What kind of drive it is, and what it turned out to do worse than a local disk."""
    check = f"{identity.name}: drive"
    type_ = get_filesystem_type(identity.share)
    kind = drives.classify_drive(type_, identity.share)
    own = os.path.join(identity.share, *layout.peer_folder(identity.name).split("/"))
    tried = probe_drive(own, clock.monotonic_ms)
    watched = "changes are seen at once"
    if drives.select_watch_mode(kind, tried) == "polling":
        watched = f"changes are looked for every {drives.MIN_NETWORK_POLL_S} s"
    expect = f"; {kind.caveat}" if kind.caveat else ""
    yield finding_ok(check, f"looks like {kind.label} ({type_ or 'unknown'}): {watched}{expect}")
    for weakness in drives.list_drive_weaknesses(tried):
        mend = "nothing is lost: every message is sent again until its reader has confirmed it"
        yield finding_warn(check, weakness, mend)


def _check_free_space(check: str, path: str) -> Findings:
    if not hasattr(os, "statvfs"):
        return
    drive = os.statvfs(path)
    if drive.f_bavail * drive.f_frsize < MIN_FREE_BYTES:
        text = f"less than {MIN_FREE_BYTES >> 20} MiB are free at {path}"
        yield finding_warn(
            check, text, "free some space; messages that cannot be delivered wait in the home"
        )
