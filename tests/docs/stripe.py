"""Stand in for Stripe while the README's commands run.

`python -m tests.docs.stripe DIR` points the team in DIR at a local server, writes the server's key
to `DIR/key`, and runs until it is killed.
"""

from __future__ import annotations

import sys
import threading
from pathlib import Path

from tests.support.teams import STRIPE_KEY, serve_stripe

if __name__ == "__main__":
    with serve_stripe(Path(sys.argv[1])):
        Path(sys.argv[1], "key").write_text(STRIPE_KEY)
        threading.Event().wait()
