"""Read the text of `settings.toml`, and find the line that an error refers to."""

from __future__ import annotations

from peer.kernel.platform.encoding import open_text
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


def describe_line(text: str, section: str, key: str) -> str:
    """Return ` line 3` for an error message, or "" if the key has no line of its own.

    The section "" stands for the lines before the first header.
    """
    current_section = ""
    for number, line in enumerate(text.split("\n"), 1):
        if line.lstrip().startswith("["):
            current_section = line.partition("]")[0].strip("[ \t")
        elif current_section == section and line.partition("=")[0].strip() == key:
            return f" line {number}"
    return ""
