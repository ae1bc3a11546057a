"""`peer member invite`: sign a ticket, and print the command that uses it on another machine."""

from __future__ import annotations

import os
import sys
from contextlib import closing, suppress
from typing import Any

import click

from peer.interfaces.api.runtime import RuntimeApi
from peer.interfaces.cli.arguments import parse_name, parse_shared_folder
from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.networks import print_git_notes
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_timestamp
from peer.kernel.base.validation import parse_duration_ms
from peer.kernel.platform.shell import quote_argument
from peer.kernel.platform.terminal import is_terminal
from peer.kernel.storage.paths import is_url
from peer.service.installation.network import is_local_share
from peer.service.ticks.joins import expect_joiner
from peer.trust.stewards import invitations
from peer.trust.stewards.move_network import move_network
from peer.trust.stewards.signing import SigningSession
from peer.trust.stewards.squads import (
    check_squad_name,
    describe_squads,
    include_invited,
    load_draft_roster,
)
from soma_protocol.errors import HumanNeededError, SomaError, UsageError


@group.command(
    "invite",
    short_help="Print the command that adds a peer on another machine.",
    examples=[
        "peer member invite server --mine",
        "peer member invite lee --squad dev",
        "peer member invite guest --for 2h",
        "peer member invite --cancel guest",
    ],
)
@click.argument("name")
@click.option("--for", "time", metavar="TIME", help="Validity  [default: 1d]")
@click.option("--mine", is_flag=True, help="NAME is your own machine: trust it and give it tasks")
@click.option("--squad", metavar="SQUAD", help="Add NAME and yourself to this squad")
@click.option(
    "--move-to", metavar="DIR_OR_URL", help="First move the network to this drive or git remote"
)
@click.option("--admitter", metavar="MEMBER", help="Who admits NAME  [default: this machine]")
@click.option("--cancel", is_flag=True, help="Cancel NAME's unused code, or end the pool NAME")
@passphrase_option
def command(
    invocation: Invocation,
    *,
    name: str,
    time: str | None,
    mine: bool,
    squad: str | None,
    move_to: str | None,
    admitter: str | None,
    cancel: bool,
    passphrase_file: str | None,
) -> None:
    """Print the command that adds NAME on another machine.

    The code works once, within a day. Until then anyone who has it can become NAME, so send it over
    a private channel. This machine admits NAME, and shows its key in `peer status`. If this machine
    will be off, name a member that stays on with --admitter.

    With --mine, or --squad for a colleague, NAME runs your tasks and can wake your sessions. The
    first such machine coordinates the tasks, so it should stay on. Any other member is a guest,
    whose messages reach only your inbox. With neither option, a terminal asks.

    No other machine can reach the local folder that `peer setup` uses by default. A terminal asks
    where to move it, and a script needs --move-to.
    """
    name = parse_name(name)
    if cancel and (time or squad or mine or move_to or admitter):
        raise UsageError("the other options apply only to a new code; remove them or --cancel")
    if squad is not None:
        check_squad_name(squad)  # Check before the network is moved.
    parse_duration_ms(time or "1d", "--for")
    invocation.steward()  # Fail before asking a question.
    if mine and squad:
        raise UsageError("--mine cannot be combined with --squad; remove one")
    if cancel:
        _cancel(invocation, open_signing(invocation, passphrase_file), name)
        return
    mine = mine or (not squad and _ask_if_mine(invocation, name))
    signing = open_reachable_network(invocation, name, move_to, passphrase_file)
    _invite_member(
        invocation, signing, name, time or "1d", squad=squad, mine=mine, admitter=admitter
    )


def open_reachable_network(
    invocation: Invocation, name: str, move_to: str | None, passphrase_file: str | None
) -> SigningSession:
    """Open the steward's session, and move the network if the invited `name` cannot reach it."""
    if not move_to and is_local_share(invocation.home, invocation.steward()[1].share):
        move_to = _ask_for_destination(invocation, name)
    signing = open_signing(invocation, passphrase_file)
    if move_to:
        _move_network(invocation, signing, parse_shared_folder(move_to))
    return signing


def _cancel(invocation: Invocation, signing: SigningSession, name: str) -> None:
    if invitations.cancel_pool(signing, name):
        summary = f"the token of {name} is cancelled; its workers stop when they next sync"
    else:
        invitations.cancel_invitation(signing, name)
        if (fingerprint := invitations.get_active_fingerprint(signing, name)) is not None:
            raise HumanNeededError(
                f"{name} has no valid invitation code but is already a member, with the key "
                f"{fingerprint}; remove it with `peer member revoke {name}`"
            )
        summary = f"{name} no longer has a valid invitation code"
    output.print_committed(invocation, {"name": name, "cancelled": True}, lambda: [summary])


def _invite_member(
    invocation: Invocation,
    signing: SigningSession,
    name: str,
    time: str,
    *,
    squad: str | None,
    mine: bool,
    admitter: str | None,
) -> None:
    """Sign a ticket, and print the command that uses it."""
    lifetime_ms = parse_duration_ms(time, "--for")
    code = invitations.create_invitation(
        signing,
        name,
        lifetime_ms,
        squad,
        mine=mine,
        admitter=admitter and parse_name(admitter),
    )
    join_command = f"peer setup {quote_argument(signing.identity.share)} --code {code}"
    value: dict[str, object] = {
        "name": name,
        "code": str(code),
        "until": format_timestamp(code.expires_ms),
        "command": join_command,
    }
    value |= _report_role(signing, name, squad, mine=mine)
    if ticket := load_draft_roster(signing).get_ticket(name):
        expect_joiner(invocation.home, signing.identity, ticket)
        value["admitter"] = ticket.admitter
        output.print_note(
            f"the code works once; keep {admitter or 'this machine'} on until {name} has joined"
        )
    output.print_note(f"on the other machine, within {time}:")
    output.print_committed(invocation, value, lambda: [output.Verbatim(join_command)])


def _ask_for_destination(invocation: Invocation, name: str) -> str:
    """Ask where to move a local network, or raise `HumanNeededError` without a terminal."""
    problem = f"the network is in a local folder, which {name} cannot reach"
    if invocation.json or not (is_terminal(sys.stdin) and is_terminal(sys.stderr)):
        raise HumanNeededError(
            f"{problem}; add --move-to with a new folder on a shared drive, or the URL of an "
            "empty private git repository"
        )
    output.print_note(f"{problem}; move it to")
    output.print_note("  - an empty private git repository, such as git@github.com:me/team.git, or")
    output.print_note("  - a new folder on a drive that both machines mount")
    destination = ""
    while not destination:
        destination = click.prompt("Git remote or folder", err=True).strip()
        if not (is_url(destination) or os.path.isabs(os.path.expanduser(destination))):
            output.print_note("give a URL or a full path, or press Ctrl-C to change nothing")
            destination = ""
    return destination


def _move_network(invocation: Invocation, signing: SigningSession, destination: str) -> None:
    """Move the network, and let this machine's peer follow before the invited one arrives."""
    if is_local_share(invocation.home, destination):
        raise UsageError("that is the local folder; choose a shared drive or a git remote")
    signing.unlock()  # A wrong passphrase must leave nothing at the destination.
    move_network(signing, destination)
    output.print_note(f"the network is now in {destination}")
    print_git_notes(destination)
    if mailbox := invocation.steward_mailbox():
        with suppress(SomaError), closing(RuntimeApi(*mailbox)) as peer:  # Any tick follows.
            peer.tick()


def _ask_if_mine(invocation: Invocation, name: str) -> bool:
    """Ask a user at a terminal whether the invited machine is theirs. A script invites a guest."""
    if invocation.json or not (is_terminal(sys.stdin) and is_terminal(sys.stderr)):
        return False
    question = f"Is {name} your own machine, to run your tasks and wake your sessions?"
    return click.confirm(question, default=None, err=True)


def _report_role(
    signing: SigningSession, name: str, squad: str | None, *, mine: bool
) -> dict[str, object]:
    """Say what an invited member may do, and return the same as JSON fields."""
    squads = describe_squads(include_invited(load_draft_roster(signing)))
    if squad is not None:
        output.print_note(_format_squad(squad, squads[squad], name))
        return {"mine": False, "squad": squad, "coordinator": squads[squad]["coordinator"]}
    if not mine:
        output.print_note(
            f"{name} is a guest: its messages reach your inbox, but not your agents,\n"
            "and tasks between you need approval\n"
            "it can read your insights, including those that your agents have published\n"
            f"if it is your machine, once it has joined: `peer member admit {name} --mine`\n"
            f"to work with a colleague: `peer squad add team {signing.identity.name} {name}`"
        )
        return {"mine": False}
    coordinator = squads[signing.identity.name]["coordinator"]
    if coordinator == name:
        output.print_note(f"{name} will run and coordinate your tasks, so it should stay on")
    else:
        output.print_note(f"{name} will run your tasks, which {coordinator} coordinates")
    return {"mine": True, "coordinator": coordinator}


def _format_squad(squad: str, details: dict[str, Any], invited_name: str) -> str:
    """Describe the squad that a peer is invited to, given its entry from `describe_squads`."""
    text = f"squad {squad}: {', '.join(details['members'])}"
    if details["coordinator"] == invited_name:
        return f"{text}\n{invited_name} will coordinate its tasks, so that machine should stay on"
    return f"{text}; coordinator: {details['coordinator']}"
