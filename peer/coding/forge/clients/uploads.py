"""Find the images and uploaded files of an issue or a comment, and download the images.

Their addresses are untrusted. Only the server's paths for uploads and GitHub's storage are
requested, also after a redirect, and only a first request to the server has the token.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from http import HTTPStatus

from peer.coding.forge.clients.errors import RefusedError
from peer.coding.forge.clients.records import Comment, ForgeLocation, Issue
from peer.coding.forge.clients.rest import send
from peer.coding.forge.clients.text import IMAGE_TAG, render_markdown

MAX_IMAGE_BYTES = 5 << 20

_REPOSITORY = r"/[\w-][\w.-]*+/\.?[\w-][\w.-]*+"
_GITEA_PATH = r"attachments/[0-9a-f-]{36}"
_UPLOAD_PATH = rf"/{_GITEA_PATH}|(?:/user-attachments|{_REPOSITORY})/assets/(?:\d+/)?[0-9a-f-]+"
_GITHUB_STORAGE = (
    r"https://(?:(?:private-)?user-images\.githubusercontent\.com"
    r"|github-production-user-asset-6210df\.s3\.amazonaws\.com)/"
)
_UPLOAD = re.compile(rf"{_GITEA_PATH}|/user-attachments/|/(?:assets|files)/\d+/|{_GITHUB_STORAGE}")
_ADDRESS = re.compile(rf"""{IMAGE_TAG}|(?:(?<=href=")|https?://)[^\s"'<>]++""")
_IMAGE_TYPE = re.compile(
    rb"(?s)(?P<png>\x89PNG)|(?P<jpg>\xff\xd8\xff)|(?P<gif>GIF8)|(?P<webp>RIFF.{4}WEBP)"
)


def list_files(location: ForgeLocation, post: Issue | Comment) -> list[str]:
    """Return the distinct addresses of a post's images and uploads, in the order of its text."""
    addresses = [
        (match[1] or match[0]).replace("&amp;", "&")
        for match in _ADDRESS.finditer(render_markdown(post.body))
        if match[1] or _UPLOAD.search(match[0])
    ]
    # Gitea has several addresses for one upload, and its editor inserts a relative one.
    server = location.server_url
    prefix = re.compile(rf"^(?:{re.escape(server)})?(?:{_REPOSITORY})?/?(?={_GITEA_PATH}$)")
    return [*dict.fromkeys(prefix.sub(f"{server}/", url) for url in (*addresses, *post.uploads))]


def download_image(
    location: ForgeLocation, url: str, credentials: Mapping[str, str]
) -> tuple[str, bytes]:
    """Return the file name extension and the content of an image that was uploaded to a forge.

    Raises:
        ForgeError: The address is not the forge's, the download failed, or it is no usable image.
    """
    for _ in range(2):  # GitHub redirects to its storage.
        is_on_server = re.fullmatch(rf"{re.escape(location.server_url)}(?:{_UPLOAD_PATH})", url)
        if not (is_on_server or (location.kind == "github" and re.match(_GITHUB_STORAGE, url))):
            raise RefusedError("only images that were uploaded to the forge are downloaded")
        response = send("GET", url, credentials if is_on_server else {})
        if not (url := response.header("Location")):
            break
        credentials = {}
    if response.status != HTTPStatus.OK:
        raise RefusedError(f"the download failed with HTTP {response.status}")
    match = _IMAGE_TYPE.match(response.content)
    if match is None or len(response.content) > MAX_IMAGE_BYTES:
        raise RefusedError(
            f"it is not a PNG, JPEG, GIF or WebP of up to {MAX_IMAGE_BYTES >> 20} MiB"
        )
    return str(match.lastgroup), response.content
