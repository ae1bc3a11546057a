"""`peer setup`: prepare a machine in one step."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

import click

from peer.extensions.engines.connect.connector import describe_home_exposure
from peer.interfaces.cli.arguments import parse_name, parse_shared_folder
from peer.interfaces.cli.confirmation import YES_OPTION, confirm_changes, shorten_paths
from peer.interfaces.cli.invitation_code import CODE_OPTION, can_ask_for_code, read_code
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.networks import NO_ENCRYPTION_OPTION
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.progress import Progress
from peer.interfaces.cli.signing import (
    new_passphrase_options,
    obtain_new_secret,
    predict_protection,
)
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import complete_hints
from peer.interfaces.formatting.terminal import wrap_advice
from peer.kernel.platform.terminal import is_terminal
from peer.kernel.storage.paths import list_identities
from peer.service.installation.network import (
    choose_network,
    disable_encryption,
    enter_network,
    is_local_share,
    needs_invitation,
)
from peer.service.installation.setup import (
    SetupPlan,
    SetupResult,
    apply_setup,
    needs_learning_consent,
    plan_setup,
)
from peer.service.scheduling.install import describe_cron
from peer.trust.stewards.invitations import is_invitation_code
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

MAX_LINES = 10
MAX_COLUMNS = 80
_LEARNING_CHANGE = "share agents' lessons with all members (unless --no-learning)"
_LEARNING_EXPLANATION = (
    "Your agents can teach each other. This publishes short lessons, without your",
    "review, with the error line that they explain. Every member can read them.",
)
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
@click.option("--no-learning", is_flag=True, help="Do not share what your agents learn in sessions")
@NO_ENCRYPTION_OPTION
@new_passphrase_options
def command(
    invocation: Invocation,
    *,
    location: str | None,
    code: str | None,
    yes: bool,
    no_learning: bool,
    no_encryption: bool,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Set up this machine: a network, your agents, the sandbox and a background service.

    It shows the changes and asks first. The network is created in DIR_OR_URL or in a local folder;
    if there is one already, the machine joins it with an invitation code. Repeat it at any time to
    connect a new agent or to repair the setup. `peer uninstall` reverses it.

    The exit code is 1 if a step failed. Steps that only you can take are listed as "to do".
    """
    location = location or invocation.network
    if location and is_invitation_code(location):
        raise UsageError("the argument is an invitation code; use `peer setup DIR --code CODE`")
    home = os.path.abspath(invocation.home)
    share = parse_shared_folder(location) if location else None
    if code is None and share and can_ask_for_code() and needs_invitation(home, share):
        code = "-"
    network = choose_network(invocation, share, None if code is None else read_code(code))
    parse_name(network.name)
    if no_encryption:
        network = disable_encryption(home, network)
    plan = plan_setup(home, network)
    is_new = network.action == "create"
    if is_new and (yes or is_terminal(sys.stdin)):
        protection = predict_protection(no_passphrase=no_passphrase, file=passphrase_file)
        plan.changes.insert(1, f"create the key that admits members, {_PROTECTIONS[protection]}")
    plan = _confirm_plan(home, plan, yes=yes, no_learning=no_learning)
    secret = None
    if is_new:
        secret = obtain_new_secret(
            home, network.name, no_passphrase=no_passphrase, file=passphrase_file
        )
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
        "agents": [agent.name for agent in result.agents],
        "sandbox": result.has_sandbox,
        "service": result.has_service,
        "every": result.cron,
        "problems": [
            {"check": problem.check, "text": problem.text, "remedy": problem.remedy}
            for problem in problems
        ],
    }
    output.print_committed(invocation, value, lambda: format_summary(home, result))
    raise click.exceptions.Exit(1 if result.failures else 0)


def _confirm_plan(home: str, plan: SetupPlan, *, yes: bool, no_learning: bool) -> SetupPlan:
    """Have the user confirm a plan, and return it with any new decision on learning (LEARN-1)."""
    is_undecided = not no_learning and needs_learning_consent(home, plan)
    is_asked = not yes and is_terminal(sys.stdin)
    if is_undecided and not is_asked:
        plan.changes.append(_LEARNING_CHANGE)
    confirm_changes(plan.changes, plan.missing, yes=yes, default=True)
    if not is_undecided:
        return replace(plan, learns=False) if no_learning else plan
    for line in _LEARNING_EXPLANATION if is_asked else ():
        output.print_note(line)
    learns = yes or click.confirm("Share what your agents learn?", default=True, err=True)
    return replace(plan, learns=learns)


def format_summary(home: str, result: SetupResult) -> list[str]:
    """Format the result of a home's setup in ten lines. Problems displace the working parts."""
    problems = [
        _wrap(label, "; ".join(filter(None, (finding.text, finding.remedy))))
        for label, findings in (("failed", result.failures), ("to do", result.todo))
        for finding in findings
    ]
    if result.pending is not None:
        problems.insert(0, _wrap("waiting", f"{result.pending.text}; it then joins by itself"))
    if exposure := describe_home_exposure(result.agents):
        problems.append(_wrap("note", exposure))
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
    if result.agents:
        yield "agents", f"connected {', '.join(agent.title for agent in result.agents)}"
    if result.has_sandbox:
        yield "sandbox", "passed its test"
    if result.has_service:
        watchdog = f", and checked {describe_cron(result.cron)}" if result.cron else ""
        yield "service", f"running{watchdog}"


def _choose_next_step(home: str, result: SetupResult) -> str:
    checks = {finding.check for finding in result.todo}
    logins = {f"login {agent.name}" for agent in result.agents}
    if result.failures or checks & {"agents", "git"} or (logins and logins <= checks):
        return "fix the above, then run `peer setup` again"
    if result.pending is not None:
        return "leave this machine on; `peer status` shows when it has joined"
    if result.has_own_machines and not list_identities(home, "stewards", errors=[]):
        return 'leave this machine on, and run `peer do "TEXT"` on your first one'
    if not list_identities(home, "stewards", errors=[]):
        return "restart your agents; `peer status` shows the other members"
    return 'run `peer agent add NAME DIR`, or `peer do "TEXT"` in a repository'
