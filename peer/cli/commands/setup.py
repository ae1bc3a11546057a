"""`peer setup`: prepare a machine in one step."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

import click

from peer.agents.connect.connector import describe_home_exposure
from peer.cli.arguments import parse_name, parse_shared_folder
from peer.cli.confirmation import YES_OPTION, confirm_changes, shorten_paths
from peer.cli.invocation import Invocation
from peer.cli.options import PeerCommand
from peer.cli.progress import Progress
from peer.cli.signing import new_passphrase_options, obtain_new_secret, predict_protection
from peer.formatting import output
from peer.formatting.hints import complete_hints
from peer.formatting.terminal import wrap_advice
from peer.installation.network import choose_network, enter_network, is_local_share
from peer.installation.setup import SetupResult, apply_setup, plan_setup
from peer.platform.encoding import decode_text
from peer.platform.terminal import is_terminal
from peer.scheduling.install import describe_cron
from peer.stewards.invitations import is_invitation_code
from peer.storage.paths import list_identities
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
@click.option("--code", metavar="CODE", help="Code from `peer member invite`; - reads stdin")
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
) -> None:
    """Set up this machine: a network, your agents, the sandbox and a background service.

    It shows the changes and asks once. The network is created in DIR_OR_URL or in a local folder;
    with --code, the machine joins the network there. Repeat it at any time to connect a new agent
    or to repair the setup. `peer uninstall` reverses it.

    The exit code is 1 if a step failed. Steps that only you can take are listed as "to do".
    """
    location = location or invocation.network
    if location and is_invitation_code(location):
        raise UsageError("the argument is an invitation code; use `peer setup DIR --code CODE`")
    if code == "-":
        code = decode_text(sys.stdin.buffer.readline(), "ignore")
    home = os.path.abspath(invocation.home)
    network = choose_network(invocation, parse_shared_folder(location) if location else None, code)
    parse_name(network.name)
    plan = plan_setup(home, network)
    is_new = network.action == "create"
    if is_new and (yes or is_terminal(sys.stdin)):
        protection = predict_protection(no_passphrase=no_passphrase, file=passphrase_file)
        plan.changes.insert(1, f"create the key that admits members, {_PROTECTIONS[protection]}")
    confirm_changes(plan.changes, plan.missing, yes=yes, default=True)
    secret = None
    if is_new:
        secret = obtain_new_secret(
            home, network.name, no_passphrase=no_passphrase, file=passphrase_file
        )
    with Progress() as progress:
        progress.update("setting up; this can take a minute")
        result = apply_setup(home, plan, enter_network(home, network, secret))
    problems = [*result.failures, *result.todo]
    value = {
        "ok": not problems,
        "peer": result.identity.name,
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


def format_summary(home: str, result: SetupResult) -> list[str]:
    """Format the result of a home's setup in ten lines. Problems displace the working parts."""
    problems = [
        _wrap(label, "; ".join(filter(None, (finding.text, finding.remedy))))
        for label, findings in (("failed", result.failures), ("to do", result.todo))
        for finding in findings
    ]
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
    yield "network", f"you are {result.identity.name}, {place}"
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
    if result.has_own_machines and not list_identities(home, "stewards", errors=[]):
        return 'leave this machine on, and run `peer do "TEXT"` on your first one'
    if not list_identities(home, "stewards", errors=[]):
        return "restart your agents; `peer status` shows the other members"
    return 'in a repository, run `peer do --wait "TEXT"`'
