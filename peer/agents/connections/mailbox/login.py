"""The login, the TLS rules and the error messages of the IMAP and SMTP clients.

`imaps` and `smtps` start with TLS. `imap` and `smtp` use STARTTLS, and go without it only if the
server is on this machine and does not offer it. Certificates are always verified. No error quotes
a secret, even if the server repeats it.
"""

from __future__ import annotations

import base64
import ipaddress
import socket
import ssl
from typing import NamedTuple
from urllib.parse import urlsplit

from peer.agents.connections.mailbox.cleaning import clean_line
from peer.agents.connections.transport import NotSentError
from peer.home.text import truncate

TIMEOUT_S = 30.0  # For connecting, and for each read or write.
_DEFAULT_PORTS = {"imap": 143, "imaps": 993, "smtp": 587, "smtps": 465}
_MAX_ANSWER_CHARS = 300


class MailLogin(NamedTuple):
    """The credentials of a mailbox. With an access token, XOAUTH2 replaces the password."""

    user: str
    password: str = ""
    access_token: str = ""

    def __repr__(self) -> str:
        return f"MailLogin(user={self.user!r})"


class LoginRejectedError(NotSentError):
    """A mail server has rejected the password or the access token."""


class MailServer(NamedTuple):
    """A server's address.

    Attributes:
        key: `imap` or `smtp`, which is both the protocol and the connection's key.
        host: A name or an IP address.
        port: The TCP port.
        has_implicit_tls: Whether TLS starts before the greeting.
    """

    key: str
    host: str
    port: int
    has_implicit_tls: bool

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"the {self.key.upper()} server {host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether the server is on this machine."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"


def parse_server(url: str, key: str) -> MailServer:
    """Return the server at the URL of the key `imap` or `smtp`.

    Raises:
        NotSentError: The URL is invalid, or is one of another protocol.
    """
    error = NotSentError(f"`{key}` is not a server's URL", f"use the form {key}s://HOST[:PORT]")
    try:
        parts = urlsplit(url)
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
    except ValueError:
        raise error from None
    if parts.scheme not in (key, f"{key}s") or not host or "@" in parts.netloc:
        raise error
    return MailServer(key, host, port or _DEFAULT_PORTS[parts.scheme], parts.scheme != key)


def format_credentials(login: MailLogin) -> bytes:
    """Return the SASL response of XOAUTH2 if there is a token, and otherwise that of PLAIN."""
    if login.access_token:
        return f"user={login.user}\x01auth=Bearer {login.access_token}\x01\x01".encode()
    return f"\0{login.user}\0{login.password}".encode()


def quote_answer(answer: object, login: MailLogin) -> str:
    """Return a server's answer or an error as one short line, without the login's secrets."""
    if isinstance(answer, Exception) and len(answer.args) == 1:
        answer = answer.args[0]
    text = answer.decode(errors="replace") if isinstance(answer, bytes) else str(answer)
    secrets = [base64.b64encode(format_credentials(login)).decode()]
    for secret in filter(None, (login.password, login.access_token)):
        escaped = secret.replace("\\", "\\\\").replace('"', '\\"')
        encoded = secret.encode()
        secrets += [base64.b64encode(encoded).decode(), repr(encoded)[2:-1], escaped, secret]
    for secret in secrets:
        text = text.replace(secret, "[secret]")
    return truncate(clean_line(text), _MAX_ANSWER_CHARS)


def require_loopback(server: MailServer) -> None:
    """Raise `NotSentError` unless a server that offers no STARTTLS is on this machine."""
    if not server.is_loopback:
        raise NotSentError(
            f"{server} offers no encryption, so the login was not sent",
            f"set `{server.key}` to {server.key}s://{server.host}",
        )


def explain_rejection(server: MailServer, login: MailLogin, answer: object) -> LoginRejectedError:
    """Return the error for a server's refusal of a login."""
    remedy = (
        "check `user` and the secret in `password`; some providers need an app password or `oauth`"
    )
    if login.access_token:
        remedy = f"check that the scopes in `oauth` cover `{server.key}`, and log in again"
    problem = f"{server} rejected the login of {login.user} ({quote_answer(answer, login)})"
    return LoginRejectedError(problem, remedy)


def explain_failure(server: MailServer, login: MailLogin, error: Exception) -> NotSentError:
    """Return the error for a connection that could not be opened."""
    key = server.key
    # smtplib replaces the error of a socket with its own.
    cause = error.__context__ if isinstance(error.__context__, TimeoutError) else error
    remedy = f"check the host and port in `{key}`, and that the server is running"
    problem = f"cannot be reached ({quote_answer(getattr(error, 'strerror', '') or error, login)})"
    if isinstance(cause, ssl.SSLCertVerificationError):
        problem = f"has a certificate that is not trusted ({cause.verify_message})"
        remedy = f"use the certificate's host name in `{key}`, or name its issuer in SSL_CERT_FILE"
    elif isinstance(cause, ssl.SSLError) and "ALERT" in str(cause.reason):
        problem = f"has refused the TLS handshake ({cause.reason})"
        remedy = "check the server's TLS settings, or ask its provider"
    elif isinstance(cause, ssl.SSLError) and server.has_implicit_tls:
        problem = "does not start with TLS"
        remedy = f"in `{key}`, use {key}:// for this port, or the port {_DEFAULT_PORTS[key + 's']}"
    elif isinstance(cause, socket.gaierror):
        problem = "has an unknown host name"
        remedy = f"check the host in `{key}`, and this machine's network"
    elif isinstance(cause, TimeoutError):
        problem = "does not answer"
        if not server.has_implicit_tls:
            remedy += f"; a port that starts with TLS needs {key}s://"
    return NotSentError(f"{server} {problem}", remedy)
