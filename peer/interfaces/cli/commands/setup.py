"""`peer setup`: prepare a machine in one step."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

import click

from peer.home.clock import SystemEntropy
from peer.home.keys import is_key_encrypted
from peer.home.schedule import describe_schedule
from peer.home.storage.paths import list_identities
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.invitation_code import CODE_OPTION, can_ask_for_code, read_code
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.progress import Progress
from peer.interfaces.cli.prompts import YES_OPTION, confirm_changes, shorten_paths
from peer.interfaces.cli.signing import (
    hold_signing_lock,
    new_passphrase_options,
    obtain_new_secret,
    open_key_ring,
    predict_protection,
    read_passphrase,
)
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import complete_hints
from peer.interfaces.formatting.terminal import wrap_advice
from peer.interfaces.installation.network import (
    choose_network,
    enter_network,
    is_local_share,
    needs_invitation,
)
from peer.interfaces.installation.setup import (
    apply_setup,
    plan_setup,
)
from peer.interfaces.installation.setup_steps import SetupResult
from peer.interfaces.parameters import parse_name
from peer.platform.terminal import is_terminal
from peer.trust.governance.ticket_codes import is_code
from soma_protocol.errors import UsageError

MAX_LINES = 10
MAX_COLUMNS = 80
_PROTECTIONS = {
    "keychain": "protected by the system's keychain",
    "passphrase": "protected by a passphrase",
    "none": "without protection",
}


@click.command(
    cls=PeerCommand,
    examples=[
        "peer setup",
        "peer setup /mnt/team/peers",
        "peer setup git@github.com:me/team.git --code CODE",
    ],
)
@click.argument("location", metavar="[DIR_OR_URL]", required=False)
@CODE_OPTION
@YES_OPTION
@new_passphrase_options
def command(
    invocation: Invocation,
    *,
    location: str | None,
    code: str | None,
    yes: bool,
    no_passphrase: bool,
    passphrase_file: str | None,
    **extra_options: object,
) -> None:
    """Set up this machine: a network, a background service, and what your agents need.

    It creates a network in DIR_OR_URL or a local folder, or joins one with a code. Repeat it to
    repair the setup. The exit code is 1 if a step failed.

    Note: It shows the changes and asks first, and `peer uninstall` reverses them. Steps that only
    you can take are listed as "to do".
    """
    location = location or invocation.network
    if location and is_code(location):
        raise UsageError("the argument is an invitation code; use `peer setup DIR --code CODE`")
    home = os.path.abspath(invocation.home)
    share = parse_shared_folder(location) if location else None
    if code is None and share and can_ask_for_code() and needs_invitation(home, share):
        code = "-"
    network = choose_network(invocation, share, None if code is None else read_code(code))
    parse_name(network.name)
    may_ask = not yes and is_terminal(sys.stdin)
    plan = plan_setup(home, network, extra_options, may_ask=may_ask)
    is_new = network.action == "create"
    if is_new and (yes or is_terminal(sys.stdin)):
        protection = predict_protection(no_passphrase=no_passphrase, file=passphrase_file)
        plan.changes.insert(1, f"create the key that admits members, {_PROTECTIONS[protection]}")
    encrypts_key = passphrase_file is not None and _has_unprotected_key(home)
    if encrypts_key:
        plan.changes.insert(1, "encrypt the key that admits members with the passphrase")
    confirm_changes(plan.changes, plan.missing, yes=yes, default=True)
    for step in plan.steps if may_ask else ():
        plan.changes.extend(step.ask())
    secret = None
    if is_new:
        secret = obtain_new_secret(
            home, network.name, no_passphrase=no_passphrase, file=passphrase_file
        )
    elif encrypts_key and passphrase_file:
        _encrypt_key(invocation, passphrase_file)
    with Progress() as progress:
        progress.update("opening the network")
        identity = enter_network(home, network, secret, progress.update)
        progress.update("setting up; this can take a minute")
        result = apply_setup(home, plan, identity)
    problems = [*result.failures, *result.todo]
    value = {
        "ok": not problems,
        "peer": result.identity.name,
        "fingerprint": result.fingerprint,
        "waiting_for": result.pending and result.pending.admitter,
        "share": result.identity.share,
        "changes": plan.changes,
        **result.fields,
        "service": result.has_service,
        "every": result.cron,
        "problems": [
            {"check": problem.check, "text": problem.text, "remedy": problem.remedy}
            for problem in problems
        ],
    }
    output.print_committed(invocation, value, lambda: format_summary(home, result))
    raise click.exceptions.Exit(1 if result.failures else 0)


def _has_unprotected_key(home: str) -> bool:
    stewards = list_identities(home, "stewards", errors=[])
    return len(stewards) == 1 and not is_key_encrypted(stewards[0][0])


def _encrypt_key(invocation: Invocation, passphrase_file: str) -> None:
    folder, steward = invocation.steward()
    hold_signing_lock(folder, steward.name)
    ring = open_key_ring(invocation, None)
    ring.unlock()
    ring.protect(read_passphrase(passphrase_file), SystemEntropy())


def format_summary(home: str, result: SetupResult) -> list[str]:
    """Format the result of a home's setup in ten lines. Problems displace the working parts."""
    problems = [
        _wrap(label, "; ".join(filter(None, (finding.text, finding.remedy))))
        for label, findings in (("failed", result.failures), ("to do", result.todo))
        for finding in findings
    ]
    if result.pending is not None:
        problems.insert(0, _wrap("waiting", f"{result.pending.text}; it then joins by itself"))
    problems += [_wrap("note", note) for note in result.notes]
    ending = _wrap("next", _choose_next_step(home, result))
    if sum(map(len, problems)) + len(ending) > MAX_LINES:
        ending = _wrap("next", "`peer doctor` explains every problem and its fix")
        for rows in reversed(problems):
            while len(rows) > 1 and sum(map(len, problems)) + len(ending) > MAX_LINES:
                rows[-2:] = [f"{rows[-2][: MAX_COLUMNS - 1]}…"]
    lines = [row for rows in problems for row in rows][: MAX_LINES - len(ending)] + ending
    working: list[str] = []
    for label, text in _describe_working_parts(home, result):
        if len(working + (rows := _wrap(label, text)) + lines) <= MAX_LINES:
            working += rows
    return [output.Verbatim(line) for line in working + lines]


def _wrap(label: str, text: str) -> list[str]:
    rows = wrap_advice(f"{label:<7}  {shorten_paths(complete_hints(text))}", MAX_COLUMNS)
    # A terminal would break a long path in the same places.
    return [
        row[start : start + MAX_COLUMNS]
        for row in rows
        for start in range(0, len(row), MAX_COLUMNS)
    ]


def _describe_working_parts(home: str, result: SetupResult) -> Iterator[tuple[str, str]]:
    share = result.identity.share
    place = "on this machine only" if is_local_share(home, share) else f"in {share}"
    if result.pending is None and all(failure.check != "sync" for failure in result.failures):
        yield "network", f"you are {result.identity.name}, {place}"
    if result.fingerprint and not list_identities(home, "stewards", errors=[]):
        yield "key", result.fingerprint  # The inviter is asked to compare it.
    yield from result.working
    if result.has_service:
        watchdog = f", and checked {describe_schedule(result.cron)}" if result.cron else ""
        yield "service", f"running{watchdog}"


def _choose_next_step(home: str, result: SetupResult) -> str:
    if result.failures or result.is_blocked:
        return "fix the above, then run `peer setup` again"
    if result.pending is not None:
        return "leave this machine on; `peer status` shows when it has joined"
    if list_identities(home, "stewards", errors=[]):
        return "run `peer agent add --team DIR`, or `peer agent add NAME DIR`"
    if result.has_own_machines:
        return "leave this machine on, and run `peer agent add NAME DIR` here"
    return "restart your agents; `peer status` shows the other members"
