"""Stand in for the reader's shop while the commands of docs/guides/connections.md run.

`python -m tests.docs.shop FILE` points the `agent.toml` FILE at a local server that accepts every
call, and runs until it is killed.
"""

from __future__ import annotations

import sys
import threading
from pathlib import Path

from tests.support.servers.raw_http import serve_http

if __name__ == "__main__":
    definition = Path(sys.argv[1])
    with serve_http() as (url, _):
        definition.write_text(definition.read_text().replace("https://shop.example.org", url))
        threading.Event().wait()
