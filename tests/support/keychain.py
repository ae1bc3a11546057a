"""A stand-in for the system's keychain, which `PYTHON_KEYRING_BACKEND` can select."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from keyring.backend import KeyringBackend


class FolderKeychain(KeyringBackend):
    """Keeps each entry in a file in the test account's home directory."""

    priority: Any = 1

    def get_password(self, service: str, username: str) -> str | None:
        path = Path.home() / f".keychain-{username}"
        return path.read_text() if path.exists() else None

    def set_password(self, service: str, username: str, password: str) -> None:
        (Path.home() / f".keychain-{username}").write_text(password)

    def delete_password(self, service: str, username: str) -> None:
        (Path.home() / f".keychain-{username}").unlink()
