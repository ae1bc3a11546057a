"""Read the text of `settings.toml`."""

from __future__ import annotations

from peer.platform.encoding import open_text
from soma_protocol.errors import UsageError


def read_settings_text(path: str) -> str:
    """Read a settings file, or return "" if it does not exist.

    Raises:
        UsageError: The file is unreadable or is not UTF-8.
    """
    try:
        # Keep the editor's line endings.
        with open_text(path, newline="") as file:
            return file.read()
    except FileNotFoundError:
        return ""
    except UnicodeDecodeError as error:
        raise UsageError(f"{path} is not UTF-8", "save the file as UTF-8 or remove it") from error
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error})", "fix or remove that file") from error
