"""Stand in for the reader's mail provider while the commands of docs/guides/mail.md run.

`python -m tests.docs.mailbox DIR` points the team in DIR at local servers, writes `DIR/password`,
and runs until it is killed. It lets the reader's mail arrive when `DIR/deliver` appears, and copies
the text of the sent mail to `DIR/sent`.
"""

from __future__ import annotations

import sys
import threading
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.servers.memory_mailbox import serve_mailbox
from tests.support.teams import FIRST_MAIL, MAIL_PASSWORD, set_mail_servers

_TIMEOUT_S = 900

if __name__ == "__main__":
    team = Path(sys.argv[1])
    with serve_mailbox() as mailbox:
        set_mail_servers(team, mailbox.imap_url, mailbox.smtp_url)
        (team / "password").write_text(MAIL_PASSWORD)
        wait_until((team / "deliver").exists, timeout_s=_TIMEOUT_S)
        mailbox.deliver("bookings@example.org", "A test", FIRST_MAIL)
        wait_until(lambda: mailbox.sent, timeout_s=_TIMEOUT_S)
        (team / "sent").write_text(mailbox.sent[0].get_content())
        threading.Event().wait()
