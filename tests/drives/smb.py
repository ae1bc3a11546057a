"""Opens files as Windows programs do: in a separate SMB session with a restrictive sharing mode.

The Linux CIFS client cannot be used for this, because it always allows all sharing.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path


def make_opener(url: str) -> Callable[[Path, Path], AbstractContextManager[object]]:
    """Return a function that opens files on `user:password@host:port/share` with read sharing."""
    import smbclient  # type: ignore[import-not-found, import-untyped, unused-ignore]

    credentials, _, location = url.partition("@")
    user, _, password = credentials.partition(":")
    server, _, share = location.partition("/")
    host, _, port = server.partition(":")
    smbclient.register_session(host, username=user, password=password, port=int(port))

    def open_file(mount: Path, path: Path) -> AbstractContextManager[object]:
        names = "\\".join(path.relative_to(mount).parts)
        file: AbstractContextManager[object] = smbclient.open_file(
            rf"\\{host}\{share}\{names}", mode="rb", share_access="r", port=int(port)
        )
        return file

    return open_file
