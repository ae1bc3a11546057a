"""The state that the steps of one poll of a repository share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property

from peer.coding.forge.clients.errors import BadTokenError, RateLimitError
from peer.coding.forge.clients.interface import Forge
from peer.coding.forge.clients.records import Issue, Repository
from peer.coding.forge.storage.forge import ForgeRepository
from peer.home.local_peer import LocalPeer
from peer.trust.policy import Action, Party, is_allowed
from soma_protocol.errors import HomeError, SomaError


class PollContext:
    """One poll of a repository. It asks the forge each question at most once, and only on demand.

    Attributes:
        issues: The open issues that this poll has read, by number.
        failures: The errors that `isolate` has caught, each with its subject.
    """

    def __init__(self, peer: LocalPeer, forge: Forge, repository: ForgeRepository) -> None:
        self.peer = peer
        self.forge = forge
        self.repository = repository
        self.issues: dict[int, Issue] = {}
        self.failures: list[tuple[str, SomaError]] = []
        self._write_access: dict[str, bool] = {}

    @cached_property
    def account(self) -> str:
        """The name of the token's account."""
        return self.forge.get_account()

    @cached_property
    def settings(self) -> Repository:
        """The repository's settings on the forge."""
        return self.forge.get_repository()

    def is_trusted(self, account: str, *, is_bot: bool = False) -> bool:
        """Return whether an account may start and steer work."""
        party = Party.FORGE if self._is_collaborator(account, is_bot=is_bot) else Party.STRANGER
        return all(is_allowed(action, [party]) for action in (Action.RUN_TASK, Action.SHOW_TASK))

    def _is_collaborator(self, account: str, *, is_bot: bool) -> bool:
        """Return whether an account is listed, or may write. A bot must be listed by name."""
        if account in self.repository.trusted:
            return True
        if not account or is_bot or account.endswith("[bot]"):
            return False
        if account not in self._write_access:
            self._write_access[account] = self.forge.can_write(account)
        return self._write_access[account]

    @contextmanager
    def isolate(self, subject: str) -> Iterator[None]:
        """Record the failure of one issue or pull request, so that it does not block the others.

        Args:
            subject: Its name in the status, such as `issue 7`.

        Raises:
            SomaError: The token, the rate limit or the home would fail the others too.
        """
        try:
            yield
        except BadTokenError, RateLimitError, HomeError:
            raise
        except SomaError as error:
            self.failures.append((subject, error))
