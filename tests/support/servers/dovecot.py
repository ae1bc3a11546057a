"""A real mailbox on Dovecot, and the published MCP server that `make mail-server` installs.

Without them the tests are skipped, unless REQUIRE_MAIL_SERVER is set.
"""

from __future__ import annotations

import grp
import json
import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from email.message import EmailMessage
from imaplib import IMAP4_SSL
from pathlib import Path
from ssl import create_default_context

import pytest

from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.servers.ports import is_listening, reserve_port

ADDRESS = "orders@example.org"
PASSWORD = "mailbox-7Qx2-test-password"
SECRET_KEY = "MAIL_PASSWORD"
REMOTE_NAME = "imap.example.org"  # The certificate has this name and localhost.
ACCOUNT = "shop"  # The argument `account_name` of the server's tools.
_INSTALLED = Path(__file__).parents[3] / "build/mail-server/bin"
_CONFIG = """
base_dir = {directory}/run
state_dir = {directory}/state
log_path = {directory}/log
protocols = imap
listen = 127.0.0.1
ssl = required
ssl_cert = <{directory}/certificate.pem
ssl_key = <{directory}/key.pem
auth_failure_delay = 0
first_valid_uid = 1
first_valid_gid = 1
default_internal_user = {user}
default_internal_group = {group}
default_login_user = {user}
mail_location = maildir:{directory}/mail
passdb {{
  driver = static
  args = password={password}
}}
userdb {{
  driver = static
  args = uid={user} gid={group} home={directory}/mail
}}
service anvil {{
  chroot =
}}
service imap-login {{
  chroot =
  inet_listener imap {{
    port = 0
  }}
  inet_listener imaps {{
    port = {port}
  }}
}}
"""


@dataclass
class Mailbox:
    """The mailbox of `ADDRESS`, served over TLS on a port of 127.0.0.1."""

    port: int
    certificate: Path
    program: str

    def deliver(self, subject: str, text: str) -> None:
        """Put a customer's mail into the inbox. The first one has the ID "1"."""
        message = EmailMessage()
        message["From"] = "customer@example.com"
        message["To"] = ADDRESS
        message["Subject"] = subject
        message["Date"] = "Mon, 04 Jan 2027 09:00:00 +0000"
        message.set_content(text)
        context = create_default_context(cafile=self.certificate)
        with IMAP4_SSL("localhost", self.port, ssl_context=context) as client:
            client.login(ADDRESS, PASSWORD)
            assert client.append("INBOX", "", "", message.as_bytes())[0] == "OK"

    def format_connection(self, *allow: str, host: str = "localhost", port: int = 0) -> str:
        """Return the table `[connections.mail]`. Store `PASSWORD` as the secret `SECRET_KEY`.

        The tools `list_emails_metadata` and `get_emails_content` read the mailbox.
        """
        settings = {
            "ACCOUNT_NAME": ACCOUNT,
            "EMAIL_ADDRESS": ADDRESS,
            "PASSWORD": f"${{{SECRET_KEY}}}",
            "IMAP_HOST": host,
            "IMAP_PORT": str(port or self.port),
        }
        lines = [
            "[connections.mail]",
            f"mcp = {json.dumps([self.program, 'stdio'])}",
            f'hosts = ["{host}:{port or self.port}"]',
            f"allow = {json.dumps(allow)}",
            f'env.SSL_CERT_FILE = "{self.certificate}"',
            *(f'env.MCP_EMAIL_SERVER_{name} = "{value}"' for name, value in settings.items()),
        ]
        return "\n".join([*lines, ""])


@contextmanager
def run_dovecot() -> Iterator[Mailbox]:
    """Start a server with an empty mailbox in a temporary directory, and remove both afterwards."""
    search_path = os.pathsep.join([str(_INSTALLED), *os.get_exec_path(), "/usr/sbin"])
    dovecot, program, openssl = (
        shutil.which(name, path=search_path) for name in ("dovecot", "mcp-email-server", "openssl")
    )
    if not (dovecot and program and openssl):
        assert not os.environ.get("REQUIRE_MAIL_SERVER")
        pytest.skip("needs Debian's dovecot-imapd; then run `make mail-server`")
    # Dovecot refuses to serve mail as root, and a sandbox has its own /dev/shm.
    user = pwd.getpwuid(os.geteuid()) if os.geteuid() else pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory(prefix="dovecot-", dir="/var/tmp") as directory:
        os.chown(directory, user.pw_uid, user.pw_gid)
        Path(directory).chmod(0o755)  # In a sandbox, root cannot read the files of others.
        options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mail"
        options += f" -addext subjectAltName=DNS:localhost,DNS:{REMOTE_NAME}"
        options += " -keyout key.pem -out certificate.pem"
        subprocess.run([openssl, *options.split()], cwd=directory, check=True, capture_output=True)
        port = reserve_port()
        group = grp.getgrgid(user.pw_gid).gr_name
        config = Path(directory, "dovecot.conf")
        config.write_text(
            _CONFIG.format(
                directory=directory, user=user.pw_name, group=group, password=PASSWORD, port=port
            )
        )
        with ChildProcess([dovecot, "-F", "-c", config]):
            wait_until(lambda: is_listening(port))
            yield Mailbox(port, Path(directory, "certificate.pem"), os.path.realpath(program))
