"""`peer agent read`: the text of a document, for an agent that is a command."""

from __future__ import annotations

from peer.agents.files import read_document
from peer.home.local_peer import LocalPeer
from peer.interfaces.operation import Result, operation


@operation(
    "agent read",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer agent read invoice.pdf"],
)
def read(peer: LocalPeer, file: str) -> Result[dict[str, str]]:
    """Print a PDF file, a spreadsheet or a text as an agent reads it.

    A PDF, xlsx, xls or ods file is parsed in a sandbox.

    Note: Remarks in square brackets name each page or sheet, hidden rows, a guessed encoding, and
    anything that is left out.
    """
    text = read_document(peer, file)
    return Result({"text": text}, text.split("\n"))
