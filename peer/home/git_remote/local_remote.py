"""Keep the repository behind a file URL from running commands (GIT-5).

With a file URL, the host's side of git runs on this machine, as the local user. Its hooks are
therefore turned off, and its settings are checked before every transfer.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from peer.home.storage.paths import get_share_directory
from soma_registry.git.remote import GitError

NO_HOOKS_OPTION = f"--receive-pack=git -c core.hooksPath={os.devnull} receive-pack"
_MAX_CONFIG_BYTES = 64 * 1024
# git reads brackets as a host name, and does not replace invalid UTF-8 as Python does.
_AMBIGUOUS_PATH = r"[\[\0\ufffd]"
# The lines that `git init` and `git clone --bare` write, and common settings of a server.
_HARMLESS_CONFIG_LINE = (
    r'|[#;].*|\[(?:core|extensions|gc|receive|remote "[\w-]+")\]'
    r"|(?:auto|autodetach|autogc|bare|denydeletes|denynonfastforwards|fetch|filemode|fsckobjects"
    r"|ignorecase|logallrefupdates|mirror|objectformat|precomposeunicode|refstorage"
    r"|repositoryformatversion|sharedrepository|symlinks|url) *=.*"
)


def require_harmless_settings(url: str) -> None:
    """Raise `GitError` unless `has_harmless_settings` holds for a file URL."""
    if not has_harmless_settings(url):
        raise GitError(
            f"{url} has settings or a path with which git could run commands",
            "use a repository as `git init --bare` creates it, or an SSH or HTTPS URL",
        )


def has_harmless_settings(url: str) -> bool:
    """Return whether every directory that git may use for a file URL has only known settings."""
    path = get_share_directory(url).rstrip("/" + os.sep)
    if re.search(_AMBIGUOUS_PATH, path):
        return False
    try:
        return all(_is_harmless(Path(path + end)) for end in ("/.git", "", ".git/.git", ".git"))
    except OSError, ValueError:
        return False


def _is_harmless(directory: Path) -> bool:
    if directory.is_file() or os.path.lexists(directory / "commondir"):
        return False  # Both redirect git to another directory.
    config = directory / "config"
    if not os.path.lexists(config):
        return True
    if not config.is_file() or config.stat().st_size > _MAX_CONFIG_BYTES:
        return False
    lines = config.read_text(encoding="utf-8").splitlines()
    return all(re.fullmatch(_HARMLESS_CONFIG_LINE, line.strip().lower()) for line in lines)
