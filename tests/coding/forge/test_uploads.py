"""The addresses from which an issue's images are downloaded (FORGE-13)."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from peer.coding.forge.clients import rest
from peer.coding.forge.clients.errors import RefusedError
from peer.coding.forge.clients.github.adapter import GitHubForge
from peer.coding.forge.clients.records import Comment, ForgeLocation
from peer.coding.forge.clients.uploads import MAX_IMAGE_BYTES, list_files
from peer.home.http import HttpResponse

FORGE = GitHubForge(ForgeLocation("github", "https://github.com", "team", "app"), "token")
URL = "https://github.com/user-attachments/assets/12ab"


@pytest.mark.parametrize(
    "body", ["![a]({} 'b')", "![a][b]\n\n[b]: {}", '<IMG alt="a>b"\nsrc={}>', "{}", "[log]({})"]
)
def test_file_is_found_in_any_syntax_except_in_a_comment(body: str) -> None:
    text = f"<!-- ![]({URL}cd) -->\n\n[a](https://x.example) {body.format(URL)}"
    comment = Comment(id="1", author="kay", body=text, created_ms=0, updated_ms=0)
    assert list_files(FORGE.location, comment) == [URL]


def test_redirect_to_the_storage_is_followed_without_the_token() -> None:
    location = {"Location": "https://private-user-images.githubusercontent.com/1?jwt=2"}
    responses = [HttpResponse(302, location, "", ()), HttpResponse(200, {}, "", (), b"GIF89a")]
    with patch.object(rest, "send_request", side_effect=responses) as send:
        assert FORGE.download_image(URL) == ("gif", b"GIF89a")
    assert [[*call.args[2]] for call in send.call_args_list] == [["Authorization"], []]


@pytest.mark.parametrize(
    "url",
    [
        URL.replace(".com", ".com.evil.example"),
        URL.replace(".com", ".com@evil.example"),
        URL.replace("https", "http"),
        f"{URL}/../../../team/secret/raw/main/a.png",
        "file:///etc/passwd",
    ],
)
def test_other_address_is_requested_neither_directly_nor_by_a_redirect(url: str) -> None:
    redirect = HttpResponse(302, {"Location": url}, "", ())
    with patch.object(rest, "send_request", return_value=redirect) as send:
        for start in (url, URL):
            with pytest.raises(RefusedError):
                FORGE.download_image(start)
    assert [call.args[0] for call in send.call_args_list] == [URL]


def test_large_image_is_refused() -> None:
    response = HttpResponse(200, {}, "", (), b"GIF8" + bytes(MAX_IMAGE_BYTES))
    with patch.object(rest, "send_request", return_value=response), pytest.raises(RefusedError):
        FORGE.download_image(URL)
