"""`peer call`: use a connection in an agent's turn."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import suppress

import click

from peer.agents.connections.gateway import request_call, request_tools
from peer.agents.connections.offering import describe_problems
from peer.agents.connections.results import (
    CORRECTION_NOTICE,
    MAX_REPLY_CHARS,
    CallError,
    CallResult,
    require_connection,
)
from peer.agents.connections.transport import Call, ToolListing
from peer.agents.connections.withdrawal import withdraw_call
from peer.agents.runner.launcher import locate_calling_turn
from peer.agents.upload_paths import attach_files, split_upload
from peer.home.text import one_line
from peer.interfaces.cli.arguments import file_option, resolve_text
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

_MAX_ERROR_CHARS = 400


@click.command(
    "call",
    cls=PeerCommand,
    callers=("agent",),
    examples=[
        "peer call shop GET '/orders?state=open'",
        """peer call shop POST /refunds --data '{"order": 1042}'""",
        "peer call shop GET /invoices/7.pdf > invoice.pdf",
        "peer call shop POST /receipts --upload scan=receipt.pdf --data order=1042",
        """peer call mail search --data '{"query": "invoice"}'""",
        "peer call mail",
        "peer call --withdraw k3vab2c7",
    ],
)
@click.argument("connection", required=False)
@click.argument("method", metavar="[METHOD_OR_TOOL]", required=False)
@click.argument("path", default="")
@click.option(
    "--data", metavar="TEXT", callback=resolve_text, help="The body, or a tool's arguments as JSON"
)
@file_option("data")
@click.option(
    "--header",
    metavar="'NAME: VALUE'",
    multiple=True,
    help="Set Accept, Content-Type, Depth, If-Match or If-None-Match",
)
@click.option(
    "--upload",
    metavar="[FIELD=]PATH",
    multiple=True,
    help="Send a file as the body, or in a form whose other values are --data",
)
@click.option(
    "--reason",
    metavar="TEXT",
    default="",
    help="Your reason, which the owner sees if the call is held",
)
@click.option("--withdraw", metavar="ID", help="Take back a call that is still held")
def command(
    invocation: Invocation,
    connection: str | None,
    method: str | None,
    path: str,
    *,
    data: str | None,
    header: tuple[str, ...],
    upload: tuple[str, ...],
    reason: str,
    withdraw: str | None,
) -> None:
    """In an agent's turn, call one of its connections, and print the reply's body.

    Without a tool, list those of an MCP server or a mailbox. The exit code is 1 if the call fails
    or the server reports an error, and 6 if it waits for the owner.

    Note: A later turn then gets the result as an answer, and a command that exits with that 6 has
    not failed.
    """
    peer = invocation.open_context()
    if withdraw is not None and connection is None and data is None:
        call = withdraw_call(peer, withdraw)
        row = {"id": call.id, "state": call.state}
        output.print_committed(invocation, row, lambda: [f"call {call.id[:8]} is withdrawn"])
        return
    if withdraw is not None or connection is None:
        raise UsageError("give either a connection, or only --withdraw ID")
    folder = locate_calling_turn(peer)
    service = require_connection(peer, connection)
    is_http = bool(service.url)
    if method is None and not is_http:
        listing = request_tools(folder, connection)
        tools = [tool._asdict() for tool in listing.tools]
        problems = list(describe_problems(listing))
        for problem in problems:
            output.print_warning(problem)
        value = {"tools": tools, "instructions": listing.instructions, "problems": problems}
        output.print_result(invocation, value, lambda: _format_tools(listing))
        return
    if method is None or (is_http and not path):
        raise UsageError(f"{connection} is an HTTP API", "give a method and a path, as in GET /")
    request = Call(connection, method, path, data or "", "\n".join(header))
    request = attach_files(peer, service, request, [*map(split_upload, upload)], os.getcwd())
    _print_result(invocation, request_call(folder, request, reason))


def _print_result(invocation: Invocation, result: CallResult) -> None:
    if invocation.json:
        output.print_json(result._asdict() | {"headers": dict(result.headers)})
    elif result.state == "done":
        _print_body(result)
    for name, text in () if invocation.json else result.headers:  # They name pages and delays.
        output.print_warning(f"{name}: {text}")
    for notice in result.notices:
        output.print_warning(notice)
    if result.correction:
        output.print_warning(f"{CORRECTION_NOTICE} {one_line(result.correction, MAX_REPLY_CHARS)}")
    if result.is_replayed and result.state == "done":
        output.print_warning("not sent again; this is the reply to an earlier, identical call")
    if result.state == "done" and result.is_error:
        raise CallError(result._replace(text=one_line(result.text, _MAX_ERROR_CHARS)))
    result.check()


def _print_body(result: CallResult) -> None:
    """Print a body unchanged for a program, and without control characters for a terminal."""
    text = result.text
    if is_terminal(sys.stdout):
        click.echo("\n".join(map(output.sanitize_text, text.splitlines())), nl=bool(text))
    elif result.body_path:
        with open(result.body_path, "rb") as file:
            click.echo(file.read(), nl=False)
        return
    else:
        is_line = bool(text) and not text.endswith("\n") and (not result.status or _is_json(text))
        click.echo(text.encode(), nl=is_line)
    for path in result.files:
        output.print_warning(f"saved as a file: {path}")


def _is_json(text: str) -> bool:
    """Return whether a body is JSON, which a final line break does not change."""
    with suppress(ValueError, RecursionError):
        json.loads(text)
        return True
    return False


def _format_tools(listing: ToolListing) -> Iterator[str]:
    for tool in listing.tools:
        yield f"{output.sanitize_line(tool.name)}: {output.sanitize_line(tool.description)}"
        yield f"  arguments: {output.sanitize_line(json.dumps(tool.input_schema))}"
    if listing.instructions:
        yield output.sanitize_line(listing.instructions)
