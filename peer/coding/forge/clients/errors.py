"""The failures of a forge, classified by what the caller should do. No message holds a token."""

from __future__ import annotations

from soma_protocol.errors import SomaError


class ForgeError(SomaError):
    """A request to a forge failed."""


class BadTokenError(ForgeError):
    """The token is missing, expired or revoked, or lacks a scope. The user must replace it."""


class RateLimitError(ForgeError):
    """The forge accepts no requests before `reset_ms`, a Unix time in milliseconds."""

    def __init__(self, message: str, reset_ms: int) -> None:
        super().__init__(message)
        self.reset_ms = reset_ms


class OutageError(ForgeError):
    """The forge gave no usable response. A write may have taken effect nevertheless."""


class NotFoundError(ForgeError):
    """The repository or the item does not exist, or the token cannot see it."""


class RefusedError(ForgeError):
    """The forge rejected the request, and will reject it again."""


class UnknownForgeError(ForgeError):
    """The remote is not on GitHub, Gitea or Forgejo."""
