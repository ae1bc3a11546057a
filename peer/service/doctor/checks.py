"""The checks of `peer doctor`, which diagnoses everything that a peer depends on.

Each check yields findings and changes nothing, apart from probe files that it removes again. A
failed check never prevents the others from running. A finding carries an automatic fix if one is
safe; see `peer.home.findings`.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import chain

from peer.bus.delivery.key_state import get_pause_fix
from peer.bus.delivery.read_heartbeats import OTHER_VERSION
from peer.engines.environment import build_rehearsal_environment
from peer.home import keys, lock
from peer.home.agent_access import list_identity_folders
from peer.home.agent_facts import find_host_folder
from peer.home.clock import Clock
from peer.home.config import settings
from peer.home.findings import (
    Finding,
    Findings,
    finding_critical,
    finding_from_error,
    finding_ok,
    finding_warn,
)
from peer.home.git_remote.access import DEPLOY_KEY_ADVICE, check_push, is_public
from peer.home.shared_folder import get_stream_info, map_on_drive, open_share, start_watchdog
from peer.home.storage import Home, open_home_in, state_keys
from peer.home.storage.join_files import is_joining
from peer.home.storage.location import (
    check_home_location,
    diagnose_network_drive,
    get_network_drive_type,
)
from peer.home.storage.paths import (
    Identity,
    diagnose_unwritable_disk,
    get_home_root,
    is_git_url,
    is_url,
    list_identities,
)
from peer.platform.files import HAS_PERMISSION_BITS
from peer.service.doctor.permissions import (
    check_home_permissions,
    check_identity_permissions,
    check_share_permissions,
)
from peer.service.doctor.schedule import check_schedule
from peer.trust.governance.home_peers import inspect_reach
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.errors import (
    HomeError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    UsageError,
)
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.git.remote import GitError
from soma_registry.git.url import parse_git_location
from soma_registry.interface import Share

MAX_CLOCK_ROLLBACK_MS = 60_000
MIN_FREE_BYTES = 64 * 1024 * 1024
MONITOR_PORT_OFFSET = 4_000  # By convention, a server on port 4222 is monitored on port 8222.


def run_diagnostics(
    home: str,
    local_peers: Sequence[tuple[str, Identity]],
    clock: Clock,
    errors: Iterable[HomeError] = (),
) -> list[Finding]:
    """Run all doctor checks on the machine, the home and the selected peers.

    Args:
        home: The home directory.
        local_peers: The directory and identity of each peer to check.
        clock: The system clock.
        errors: The errors of identities that were too damaged to load. Each becomes a finding.
    """
    findings = [
        *_check_home_folder(home),
        *_check_steward_keys(home, clock),
    ]
    findings += [finding_from_error("identity", error) for error in errors]
    local_peers = list(local_peers)
    findings += check_schedule(home, local_peers)
    share_findings = _check_shares(local_peers, clock)
    for folder, identity in local_peers:
        findings += _check_key(folder, identity)
        findings += _check_settings(folder, identity)
        findings += check_identity_permissions(identity.name, folder)
        findings += _check_database(folder, identity, clock)
        findings += _check_home_drive(home, identity)
        findings += share_findings[folder]
    findings += _check_spare_keys(home)
    findings += _check_ignored_settings(local_peers)
    members = [*local_peers, *list_identities(home, "stewards", errors=[])]
    for identity in {identity.share: identity for _, identity in members}.values():
        findings += check_share_permissions(identity)
    return findings


def _check_spare_keys(home: str) -> Findings:
    """Check the permissions of each standby's directory, which has no identity."""
    for folder in list_identity_folders(home):
        if find_host_folder(folder) and not os.path.exists(os.path.join(folder, "identity.json")):
            name = os.path.basename(folder).partition(".")[0]
            yield from check_identity_permissions(name, folder)


def _check_home_folder(home: str) -> Findings:
    if not os.path.isdir(home):
        advice = "run `peer setup`, or the command that `peer member invite` printed elsewhere"
        yield finding_warn("home", f"no peer is set up yet: {home} does not exist", advice)
        return
    if permission_findings := [*check_home_permissions(home)]:
        yield from permission_findings
    elif (remedy := diagnose_unwritable_disk(home)) is not None:
        yield finding_critical("home", f"the disk that holds {home} is not writable", remedy)
    elif not os.access(home, os.W_OK | os.X_OK):
        advice = "run the command as the home's owner, or select another home with --home"
        yield finding_critical("home", f"{home} is not writable", advice)
    else:
        yield finding_ok("home", home)
    yield from _check_free_space("home", home)


def _check_home_drive(home: str, identity: Identity) -> Findings:
    try:
        check_home_location(home, identity.share)
    except UsageError as error:
        remedy = (
            "move the home, join again with a new key, and ask a steward to run `peer member admit "
            "--reuse`"
        )
        yield finding_critical("home", error.problem, remedy)
        return
    if (problem := diagnose_network_drive(home)) is not None:
        remedy = "move the home to a local disk and set PEER_HOME to its path"
        yield finding_warn("home", problem, remedy)


def _check_steward_keys(home: str, clock: Clock) -> Findings:
    """Check the steward keys. Any program with access to such a key can sign as the steward."""
    errors: list[HomeError] = []
    stewards = list_identities(home, "stewards", errors=errors)
    yield from (finding_from_error("signing key", error) for error in errors)
    for folder, steward in stewards:
        try:
            protection = keys.read_protection(folder)
        except HomeError as error:
            yield finding_from_error("signing key", error)
            continue
        yield from check_identity_permissions(steward.name, folder)
        trust, is_shared = inspect_reach(home, steward)
        if is_shared and not keys.has_backup(folder, steward.key):
            yield finding_warn(
                "backup",
                f"the key of {steward.name} has no backup; if it is lost, no peer can be admitted "
                "or halted",
                "run `peer steward backup DIR`",
            )
        if is_shared and trust and trust.find_grant("root", "*", frozenset((steward.key,))):
            yield finding_warn(
                "root key",
                f"the root key of {steward.name} is on this machine; "
                "a thief could take over the network for good",
                "move it to a removable drive with `peer steward offline DIR`",
            )
        text = f"the key of {steward.name} is {protection.describe()}"
        if protection.kind == "none":
            yield finding_warn(
                "signing key",
                f"{text}, so any program that reads it can admit and halt members",
                f"run `peer {'steward protect' if is_shared else 'setup --passphrase-file F'}`",
            )
        else:
            yield finding_ok("signing key", text)
        if not list_identities(home, "peers", errors=[]):
            yield from _check_share(steward, clock)


def _check_key(folder: str, identity: Identity) -> Findings:
    check = f"{identity.name}: key"
    try:
        signer = keys.load_key(folder)
    except HomeError as error:
        yield finding_from_error(check, error)
        return
    if signer.key == identity.key:
        text = "only its owner can read the key" if HAS_PERMISSION_BITS else "the key is valid"
        yield finding_ok(check, text)
    else:
        text = f"the key in {folder} is not the one that {identity.name} joined with"
        yield finding_critical(check, text, "restore the key from a backup")


def _check_settings(folder: str, identity: Identity) -> Findings:
    check = f"{identity.name}: settings"
    try:
        settings.load_settings(folder, os.environ)
    except UsageError as error:
        finding = finding_from_error(check, error)._replace(exit_code=1)
        path = os.path.join(folder, settings.SETTINGS_FILE)
        remedy = finding.remedy or f"correct the setting in {path} or in the environment"
        yield finding._replace(remedy=remedy)
    else:
        yield finding_ok(check, "valid")


def _check_ignored_settings(local_peers: Sequence[tuple[str, Identity]]) -> Findings:
    """Yield one warning for all peers whose settings have sections of an absent part."""
    ignored = {}
    for folder, identity in local_peers:
        with suppress(UsageError):  # `_check_settings` reports it.
            if sections := settings.load_settings(folder, os.environ).ignored_sections:
                ignored[identity.name] = sections
    if ignored:
        text, remedy = settings.describe_ignored_sections(chain(*ignored.values()))
        yield finding_warn("settings", f"{text} (for {', '.join(ignored)})", remedy)


def _check_database(folder: str, identity: Identity, clock: Clock) -> Findings:
    check = f"{identity.name}: database"
    try:
        with closing(open_home_in(folder)) as home:
            home.db.check_integrity()
            yield finding_ok(check, "intact")
            yield from _check_paused(identity, home)
            for problem in home.problems.list_open(OTHER_VERSION):
                yield finding_warn(f"{identity.name}: version", str(problem.text), problem.remedy)
            yield from _check_clock(identity, home, clock)
    except HomeError as error:
        yield finding_from_error(check, error)


def _check_paused(identity: Identity, home: Home) -> Findings:
    for problem in home.problems.list_open("joining"):
        make_finding = finding_critical if problem.severity == "critical" else finding_warn
        yield make_finding(f"{identity.name}: joining", str(problem.text), problem.remedy)
    reason = home.state.get(state_keys.PAUSE_REASON)
    if reason is not None:
        yield finding_critical(f"{identity.name}: paused", reason, get_pause_fix(reason))


def _check_clock(identity: Identity, home: Home, clock: Clock) -> Findings:
    check = f"{identity.name}: clock"
    rollback_ms = home.state.get(state_keys.LAST_WALL_MS) - clock.wall_ms()
    if rollback_ms > MAX_CLOCK_ROLLBACK_MS:
        remedy = "correct the clock, for example with `timedatectl set-ntp true`; no data was lost"
        yield finding_critical(
            check, f"the clock is {rollback_ms // 1000} s behind the time of the last tick", remedy
        )
    else:
        yield finding_ok(check, "not behind the last tick")


def _check_shares(peers: Sequence[tuple[str, Identity]], clock: Clock) -> dict[str, list[Finding]]:
    """Return the findings about each peer's shared folder, by the peer's directory."""

    def check(peer: tuple[str, Identity]) -> tuple[str, list[Finding]]:
        return peer[0], [*_check_share(peer[1], clock, peer[0])]

    findings: dict[str, list[Finding]] = {}
    for share in dict.fromkeys(identity.share for _, identity in peers):
        findings.update(
            map_on_drive(share, check, (peer for peer in peers if peer[1].share == share))
        )
    return findings


def _check_share(identity: Identity, clock: Clock, folder: str | None = None) -> Findings:
    """Check the shared folder and, if a peer's directory is given, that peer's files in it."""
    check = f"{identity.name}: folder"
    try:
        drive = open_share(identity.share, identity.name, home=folder and get_home_root(folder))
        share = start_watchdog(drive, clock)
        data = steward_documents.fetch_marker(share)
        verify_network_marker(data, identity.network, identity.cluster)
        yield finding_ok(check, f"{identity.share} contains the expected network")
        document_count = sum(1 for _ in steward_documents.iter_document_paths(share))
        yield finding_ok(check, f"{document_count} signed documents are readable")
        if folder is not None and not is_joining(folder):
            yield from _check_own_files(share, identity, folder)
        if is_git_url(identity.share):
            yield from _check_git_remote(identity, folder and get_home_root(folder))
        elif is_url(identity.share):
            yield from _check_nats_stream(identity)
        else:
            yield from _check_free_space(check, identity.share)
    except (ShareError, UsageError) as error:
        if identity.is_removable and isinstance(error, ShareUnavailableError):
            yield finding_warn(
                check,
                f"{identity.share} is unavailable",
                "this is normal for a removable drive; otherwise: " + str(error),
            )
        else:
            yield finding_from_error(check, error)


def _check_own_files(share: Share, identity: Identity, folder: str) -> Findings:
    own_path = os.path.join(identity.share, layout.peer_folder(identity.name))
    for path in (os.path.join(own_path, name) for name in ("outbox", "receipts")):
        if os.path.isdir(path) and not os.access(path, os.W_OK):
            remedy = "make this user its owner, and allow writing"
            yield finding_critical(f"{identity.name}: folder", f"{path} is not writable", remedy)
    try:
        with lock.try_acquire(folder) as acquired:
            # A running tick writes its own probe, which this one would disturb.
            if acquired:
                yield from _probe_write(share, identity)
    except HomeError as error:
        yield finding_from_error(f"{identity.name}: lock", error)


def _probe_write(share: Share, identity: Identity) -> Findings:
    check = f"{identity.name}: folder"
    try:
        matches = peer_folder.probe_write(share, identity.name, b"doctor")
    except ShareDeniedError as error:
        remedy = f"make this user the owner of peers/{identity.name}, or mount the drive writable"
        text = f"the peer's folder is not writable ({error})"
        yield Finding(check, "critical", text, remedy, error.exit_code)
        return
    if matches:
        kind = get_network_drive_type(identity.share) or "local folder"
        yield finding_ok(check, f"readable and writable ({kind})")
    else:
        yield Finding(
            check,
            "critical",
            "a test file was read back with different content",
            "check the drive",
            5,
        )


def _check_free_space(check: str, path: str) -> Findings:
    if shutil.disk_usage(path).free < MIN_FREE_BYTES:
        text = f"less than {MIN_FREE_BYTES >> 20} MiB are free at {path}"
        yield finding_warn(check, text, "free some space; undelivered messages wait in the home")


def _check_git_remote(identity: Identity, home: str | None) -> Findings:
    """Check that the repository is private and that a scheduled tick can push to it.

    Raises:
        GitError: The remote cannot be reached.
    """
    location = parse_git_location(identity.share)
    check = f"{identity.name}: git privacy"
    allows_anonymous_read = is_public(location)
    if allows_anonymous_read:
        text = "anyone can read the repository without logging in"
        yield finding_critical(check, text, f"make {location.url} private")
    elif allows_anonymous_read is None:
        yield finding_ok(check, "no HTTPS access was found; other ways to read were not tested")
    else:
        yield finding_ok(check, "reading over HTTPS requires a login")
    check = f"{identity.name}: git login"
    try:
        check_push(location, build_rehearsal_environment(home))
    except GitError as error:
        text = f"scheduled ticks cannot push: {error.problem}"
        yield finding_warn(check, text, DEPLOY_KEY_ADVICE)
    else:
        yield finding_ok(check, "pushing needs no SSH agent and no prompt")


def _check_nats_stream(identity: Identity) -> Findings:
    """Check that the NATS stream that serves as the shared folder is set up not to lose data.

    This covers its size limits, and its retention, replication and sync settings.
    """
    check = f"{identity.name}: stream"
    info = get_stream_info(identity.share)
    config = info["config"]
    servers = info["servers"]
    name = config["name"]
    replicas = config["num_replicas"]
    yield from _check_record_limits(check, name, info["small_limits"])
    may_lose_data = (
        config["retention"] != "limits" or config["storage"] != "file" or config["max_age"] > 0
    )
    if may_lose_data or (config["discard"] != "new" and config["max_bytes"] > 0):
        yield finding_warn(
            check,
            f"the NATS stream {name} is configured to discard stored data",
            f"run `nats stream edit {name}` and set file storage, no maximum age and the discard "
            "policy `new`",
        )
    if config["max_msgs_per_subject"] != 1:
        yield finding_warn(
            check,
            f"the NATS stream {name} keeps old versions of files and grows without limit",
            f"`nats stream edit {name} --max-msgs-per-subject 1`",
        )
    if replicas == 1 < len(servers):
        yield finding_warn(
            check,
            f"the NATS stream {name} is stored on only one server",
            f"`nats stream edit {name} --replicas 3`",
        )
    if replicas > len(servers):
        yield finding_warn(
            check,
            f"the NATS stream {name} has {replicas} replicas, but only the servers in its URL are "
            "used and checked",
            "ask a steward to list all servers with `peer network move "
            f"nats://HOST1,HOST2,HOST3:PORT/{name}`",
        )
    for host, port in servers:
        syncs = _query_sync_always(host, port)
        remedy = "add `jetstream { sync_interval: always }` to the server's configuration"
        if syncs:
            yield finding_ok(check, f"{host}:{port} syncs every write")
        elif syncs is None:
            text = f"{host}:{port} does not report whether it syncs every write"
            yield finding_warn(
                check,
                text,
                f"{remedy}, and `http: {port + MONITOR_PORT_OFFSET}` to enable monitoring",
            )
        else:
            text = (
                f"{host}:{port} does not sync every write, so a power failure can lose recent "
                "writes"
            )
            yield finding_warn(check, text, remedy)


def _check_record_limits(check: str, stream: str, small_limits: dict[str, int]) -> Findings:
    remedies = {
        "max_payload": "set `max_payload: 1MB` in the configuration of every server",
        "max_msg_size": f"`nats stream edit {stream} --max-msg-size=-1`",
    }
    for setting, limit_bytes in small_limits.items():
        yield finding_critical(
            check,
            f"the NATS setting {setting} is {limit_bytes} bytes, which is too small for large "
            "messages and attachments",
            remedies[setting],
        )


def _query_sync_always(host: str, port: int) -> bool | None:
    """Ask a server's monitoring port whether it syncs every write; return None if unknown."""
    try:
        with closing(HTTPConnection(host, port + MONITOR_PORT_OFFSET, timeout=3)) as http:
            http.request("GET", "/jsz")
            return bool(json.loads(http.getresponse().read(1 << 20))["config"].get("sync_always"))
    except OSError, HTTPException, OverflowError, ValueError, LookupError, TypeError:
        return None
