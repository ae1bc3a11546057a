"""`peer member invite`: sign a ticket, and print the command that uses it on another machine."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any, NamedTuple

import click

from peer.home.extension_points import list_hooks
from peer.home.storage.paths import Identity, is_url
from peer.home.text import Row, format_minute, format_timestamp
from peer.home.validation import parse_duration_ms, validate_name
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.links import (
    EXPORT_OPTION,
    describe_exports,
    describe_link_folder,
    offer_export,
)
from peer.interfaces.cli.networks import print_git_notes
from peer.interfaces.cli.signing import open_documents, open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.installation.network import is_local_share
from peer.interfaces.parameters import parse_name
from peer.knowledge.gossip.bridges import choose_bridge_name
from peer.knowledge.gossip.link_folder import invite_partner
from peer.membership.stewards.admission import make_link_role
from peer.membership.stewards.describe import WarningLine
from peer.membership.stewards.move_network import move_network
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.squads import (
    include_invited,
    load_draft_roster,
)
from peer.membership.stewards.tickets import issue_ticket
from peer.platform.shell import quote_argument
from peer.platform.terminal import is_terminal
from peer.service.hooks import ServiceHooks
from peer.service.tick.joins import expect_joiners
from peer.trust.governance.ticket_codes import TicketCode
from soma_protocol.errors import HumanNeededError, SomaError, UsageError


class IssuedTicket(NamedTuple):
    """A new ticket, and what a command needs in order to describe it.

    Attributes:
        code: Its code.
        steward: Its signer, with the current location of the shared folder.
        admitter: The member that decides on its requests.
        coordinator: The coordinator of the holder's squad, if it has a squad.
        notes: Lines about a move of the network, and the warnings about the signed documents.
    """

    code: TicketCode
    steward: Identity
    admitter: str
    coordinator: str | None
    notes: list[str]

    @property
    def until(self) -> str:
        """The expiry time, for the user."""
        return f"{format_minute(format_timestamp(self.code.expires_ms))} UTC"


@group.command(
    "invite",
    short_help="Print the command that adds a peer on another machine.",
    examples=[
        "peer member invite server --mine",
        "peer member invite lee --squad dev",
        "peer member invite guest --for 2h",
        "peer member invite plant --link --via ~/drive/between",
    ],
)
@click.argument("name")
@click.option("--for", "time", metavar="TIME", help="Validity  [default: 1d]")
@click.option("--mine", is_flag=True, help="NAME is your own machine: trust it")
@click.option("--squad", metavar="SQUAD", help="Add NAME and yourself to this squad")
@click.option("--link", is_flag=True, help="NAME is another cluster: link it with yours")
@click.option("--via", metavar="DIR_OR_URL", help="With --link: a new folder that both sides reach")
@click.option(
    "--require-endorsement", is_flag=True, help="With --link: agents get only endorsed insights"
)
@EXPORT_OPTION
@click.option(
    "--move-to", metavar="DIR_OR_URL", help="First move the network to this drive or git remote"
)
@click.option(
    "--admitted-by", "admitter", metavar="MEMBER", help="Who admits NAME  [default: this machine]"
)
@passphrase_option
def command(
    invocation: Invocation,
    *,
    name: str,
    time: str | None,
    mine: bool,
    squad: str | None,
    link: bool,
    via: str | None,
    require_endorsement: bool,
    export: bool | None,
    move_to: str | None,
    admitter: str | None,
    passphrase_file: str | None,
) -> None:
    """Print the command that adds NAME on another machine.

    The code works once, for anyone who has it. `peer member revoke NAME` cancels it. Without --mine
    or --squad, NAME is a guest, whose messages reach only your inbox.

    With --link but without --via, the other side's bridge becomes a member, and can read all your
    insights.

    Note: Send the code over a private channel. This machine admits NAME, and shows its key in `peer
    status`. If it will be off, name a member that stays on with --admitted-by. Every member can
    read the cluster's shared insights. An agent's texts cross a link only if it exported when it
    wrote them.

    Note: A terminal asks whether NAME is your machine, whether agents should export, and where to
    move a network that is in the local folder of `peer setup`. A script gives --mine, --export and
    --move-to.
    """
    if sum(map(bool, (mine, squad, link))) > 1:
        raise UsageError("--mine, --squad and --link cannot be combined; keep one")
    if (require_endorsement or export is not None or via is not None) and not link:
        raise UsageError("--via, --require-endorsement and --export are for a link; add --link")
    if via is not None:
        if move_to or admitter or not via:
            raise UsageError("--via needs a folder, and neither --move-to nor --admitted-by")
        _invite_via(invocation, name, via, time, require_endorsement, export, passphrase_file)
        return
    cluster = name if link else ""
    own_cluster = invocation.steward()[1].cluster  # Fail before asking a question.
    if link:
        make_link_role(cluster, own_cluster)
        name = choose_bridge_name(cluster, load_draft_roster(open_documents(invocation)))
    name = parse_name(name)
    mine = mine or (not (squad or link) and _ask_if_mine(invocation, name))
    issued = issue(
        invocation,
        name,
        time or "1d",
        move_to=move_to,
        passphrase_file=passphrase_file,
        squad=squad,
        mine=mine,
        link=cluster,
        requires_endorsement=require_endorsement,
        admitter=admitter and parse_name(admitter),
    )
    verb = "network link add" if link else "setup"
    line = f"peer {verb} {quote_argument(issued.steward.share)} --code {issued.code}"
    place = f"a machine of {cluster}" if link else "the other machine"
    notes = [
        f"Run this on {place}. It works once, until {issued.until}.",
        f"Keep it private, and leave {admitter or 'this machine'} on until {name} has joined.",
        *_describe_holder(issued, squad, cluster),
    ]
    if link:
        offer_export(invocation, own_cluster, cluster, export)
        notes += describe_exports(invocation.home, own_cluster)
    value = {"command": line, "admitter": issued.admitter, "coordinator": issued.coordinator}
    print_ticket(invocation, issued, line, value | {"mine": mine, "squad": squad}, notes)


def _invite_via(
    invocation: Invocation,
    partner: str,
    via: str,
    time: str | None,
    requires_endorsement: bool,
    export: bool | None,
    passphrase_file: str | None,
) -> None:
    """Create a link folder, and print the command with which the other cluster accepts."""
    steward = invocation.steward()[1]
    make_link_role(partner, steward.cluster)
    lifetime_ms = parse_duration_ms(time or "1d", "--for")
    location = parse_shared_folder(via)
    side = Invocation(home=invocation.home, network=steward.share, name=None, json=invocation.json)
    host = side.open_context()
    signing = open_signing(invocation, passphrase_file)
    signing.show = lambda lines: None  # The roster changes only by the ticket of the own bridge.
    code = invite_partner(
        host, signing, partner, location, lifetime_ms, requires_endorsement=requires_endorsement
    )
    expect_joiners(invocation.home, steward, host.name)
    issued = IssuedTicket(code, steward, host.name, None, [])
    line = f"peer network link add {quote_argument(location)} --code {code}"
    offer_export(invocation, steward.cluster, partner, export)
    notes = [
        f"Run this on a machine of {partner}, with its own path to that folder.",
        f"It works once, until {issued.until}. Keep it private.",
        "Leave this machine on: it completes the link, and runs your bridge.",
        *describe_link_folder(partner),
        *describe_exports(invocation.home, steward.cluster),
    ]
    print_ticket(invocation, issued, line, {"command": line, "via": location}, notes)


def _describe_holder(issued: IssuedTicket, squad: str | None, cluster: str) -> Iterator[str]:
    """Yield what an invited peer will be able to do and read."""
    name = issued.code.name
    if cluster:
        yield "That machine will get your cluster key, and can read even unexported insights."
        yield f"If it is not yours, do not send this. Run `peer member revoke {name}`,"
        yield "and invite again with --via DIR, a new folder that holds only what crosses."
        return
    if issued.coordinator is None:
        yield f"{name} will be a guest: it can write to you, but only reply to your agents."
        yield "To let it ask an agent, name it in `people` in that agent's agent.toml."
    else:
        group_name = f"in the squad {squad} with you" if squad else "one of your machines"
        yield f"{name} will be {group_name}: your agents act on its messages."
        for hooks in list_hooks(ServiceHooks):
            yield from hooks.describe_trusted_member(is_coordinator=issued.coordinator == name)
    if issued.coordinator is None:
        yield "It can read the list of members and the shared insights, also earlier ones."
    elif squad:
        yield "It can read the list of members, and the cluster's and the squad's insights."
    else:
        yield "It can read the list of members and all your insights, also earlier ones."


def issue(
    invocation: Invocation,
    name: str,
    time: str,
    *,
    move_to: str | None,
    passphrase_file: str | None,
    squad: str | None,
    mine: bool,
    **terms: Any,
) -> IssuedTicket:
    """Move the network if the holder could not reach it, issue a ticket, and alert its admitter.

    Nothing is printed, so that the code can come first. `time` and `move_to` are the values of
    `--for` and `--move-to`; the other arguments and the errors are those of `issue_ticket`.
    """
    lifetime_ms = parse_duration_ms(time, "--for")
    if squad is not None:
        validate_name(squad, "squad")  # Check before the network is moved.
    if not move_to and is_local_share(invocation.home, invocation.steward()[1].share):
        move_to = _ask_for_destination(invocation, name)
    signing = open_signing(invocation, passphrase_file)
    notes: list[str] = []
    signing.show = lambda lines: notes.extend(
        output.style_error(output.sanitize_line(line))
        for line in lines
        if isinstance(line, WarningLine)
    )
    if move_to:
        _move_network(invocation, signing, parse_shared_folder(move_to))
        notes.append(f"The network is now in {signing.identity.share}.")
    code = issue_ticket(signing, name, lifetime_ms, squad, mine=mine, **terms)
    roster = load_draft_roster(signing)
    squad = signing.identity.name if mine else squad
    coordinator = include_invited(roster).get_squad_coordinator(squad) if squad else None
    ticket = roster.get_ticket(name)
    admitter = (ticket and ticket.admitter) or coordinator or ""
    expect_joiners(invocation.home, signing.identity, admitter)
    if move_to:
        click.get_current_context().call_on_close(lambda: print_git_notes(signing.identity.share))
    return IssuedTicket(code, signing.identity, admitter, coordinator, notes)


def print_ticket(
    invocation: Invocation, issued: IssuedTicket, line: str, fields: Row, notes: list[str]
) -> None:
    """Print the line that redeems a ticket, or JSON with `fields`, and then notes on stderr."""
    code = issued.code
    value = {"name": code.name, "code": str(code), "until": format_timestamp(code.expires_ms)}
    output.print_committed(invocation, value | fields, lambda: [output.Verbatim(line)])
    for note in (*notes, *issued.notes):
        output.print_note(note)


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
    if mailbox := invocation.steward_mailbox():
        with suppress(SomaError), closing(Peer(*mailbox)) as peer:  # Any tick follows.
            peer.tick()


def _ask_if_mine(invocation: Invocation, name: str) -> bool:
    """Ask a user at a terminal whether the invited machine is theirs. A script invites a guest."""
    if invocation.json or not (is_terminal(sys.stdin) and is_terminal(sys.stderr)):
        return False
    question = f"Is {name} your own machine, which your agents should trust?"
    return click.confirm(question, default=None, err=True)
