"""Credentials in known formats do not reach the shared folder unless the user allows it."""

from __future__ import annotations

from base64 import b64encode
from pathlib import Path

import pytest

from peer.bus.mail.attachments import AttachmentSource
from peer.home.caller import UNREGISTERED, Caller
from peer.home.secrets import MASK, find_secret, mask_secrets
from peer.knowledge.insights.feedback import MAX_REASON_CHARS, send_feedback
from soma_protocol.errors import SecretError
from soma_protocol.messages import (
    Alert,
    Answer,
    Body,
    Dispute,
    Insight,
    Note,
    Question,
    Retraction,
)
from soma_protocol.page import ALL
from tests.support.network import Network, make_network
from tests.support.peer_cli import make_network as make_cli_network

# The samples are assembled at run time, so that scanners do not flag this file.
FILLER = "a1B2" * 30
TOKEN = "ghp_" + FILLER[:36]
KEY_HEADER = "-----BEGIN OPENSSH " + "PRIVATE KEY-----"
SECRETS = (
    TOKEN,
    "github_pat_" + FILLER[:22] + "_" + FILLER[:59],
    "glpat-" + FILLER[:20],
    "AKIA" + FILLER[:16].upper(),
    "aws_secret_access_key = " + FILLER[:40],
    "sk-ant-api03-" + FILLER[:93],
    "sk-proj-" + FILLER[:48],
    "AIza" + FILLER[:35],
    "xoxb-" + "123456789012-123456789012-" + FILLER[:24],
    "https://hooks.slack.com/services/T0123/B0123/" + FILLER[:24],
    "sk_live_" + FILLER[:24],
    "npm_" + FILLER[:36],
    "hf_" + FILLER[:34],
    f"eyJ{FILLER[:20]}.eyJ{FILLER[:20]}.{FILLER[:43]}",
    f"postgres://app:{FILLER[:12]}@db.example.org/shop",
    f"{KEY_HEADER}\n{FILLER}\n{FILLER}\n-----END OPENSSH PRIVATE KEY-----",
    f"{KEY_HEADER}\\n{FILLER}",
    *(
        b64encode(f"-----BEGIN {kind}PRIVATE {'KEY'}-----\n{FILLER}".encode()).decode()
        for kind in ("", "RSA ", "EC ", "OPENSSH ")
    ),
    *(prefix + FILLER[:40] for prefix in ("lin_api_", "glsa_", "sbp_", "dp.pt.", "ATATT3")),
    *(label + FILLER[:12] for label in ("DB_PASSWORD=", '"apiKey": "', "token: ", "secret = '")),
    "dapi" + FILLER[:32].lower(),
    "Authorization: Bearer " + FILLER[:32],
    "https://example.org/backup?sv=1&sig=" + FILLER[:46],
)


def is_in_folder(network: Network, text: str) -> bool:
    return any(text.encode() in network.read_file(path) for path in network.list_files("peers"))


@pytest.mark.parametrize("secret", SECRETS, ids=lambda secret: secret[:8])
def test_known_format_is_found_and_masked(secret: str) -> None:
    masked = mask_secrets(f'Use KEY="{secret}" twice: {secret}')
    assert MASK in masked
    assert "a1b2" not in masked.lower()
    assert find_secret(masked) is None


@pytest.mark.parametrize(
    "text",
    [
        "Set GITHUB_TOKEN to a token that starts with ghp_ or github_pat_.",
        "export GITHUB_TOKEN=ghp_" + "x" * 36,
        "ANTHROPIC_API_KEY=sk-ant-api03-paste-your-own-api-key-here",
        "Fixed in 563f3a7c9d1e4b2a8c7f6e5d4c3b2a1908f7e6d5 on task-" + FILLER[:40],
        f"The file starts with {KEY_HEADER} and must have mode 600.",
        "postgres://user:password@db/shop, https://bot:${TOKEN}@example.org",
        "postgres://postgres:postgres@db:5432 or redis://:letmein@localhost",
        "twilio://AccountSid:AuthToken@FromPhoneNo",
        "git@example.org:team/shop.git, https://example.org:8080/@ann",
        "Authorization: Bearer YOUR_API_TOKEN_FROM_THE_DASHBOARD_2",
        "ntn_satellite_link_budget_v2_report, r8_register_is_saved_before_call_64",
        b64encode(f"-----BEGIN CERTIFICATE-----\n{FILLER}".encode()).decode(),
        "password = get_password(), token = base64UrlSha256, secret = s3v4SignedUrl(key)",
        "DB_PASSWORD=${DB_PASSWORD} API_KEY=your-api-key-123 SECRET=<a1b2c3d4e5f6> TOKEN=changeme",
        "cache_key=563f3a7c9d1e, next_page_token=563f3a7c9d1e, max_tokens=100000000000",
        "The password: administrator. SECRET=/run/563f3a7c9d1e, token == s3v4SignedUrl",
        "call hf_hub_download, and set npm_config_registry",
    ],
)
def test_ordinary_text_is_not_flagged(text: str) -> None:
    assert find_secret(text) is None


@pytest.mark.parametrize(
    "body",
    [
        Insight(text=TOKEN),
        Insight(text="it works", evidence=(TOKEN,)),
        Insight(text="it works", topics=(TOKEN.lower(),)),
        Question(text=TOKEN),
        Answer(text=TOKEN),
        Alert(text=TOKEN),
        Dispute(reason=TOKEN),
        Retraction(reason=TOKEN),
        Note(text=TOKEN),
    ],
    ids=lambda body: body.kind,
)
def test_item_with_a_secret_is_refused_without_repeating_it(body: Body) -> None:
    """SECRET-1."""
    network = make_network()
    with pytest.raises(SecretError) as caught:
        network.send("core", ALL, body)
    assert FILLER[:8] not in str(caught.value)
    network.tick("core")
    assert network.list_files("peers/core/outbox/feed") == []


def test_secret_at_the_end_of_a_long_feedback_reason_is_masked() -> None:
    """SECRET-1: the reason is shortened in the middle of the token."""
    network = make_network()
    insight = network.send("scout", ALL, Insight(text="it works")).ids[0]
    network.tick("core")
    send_feedback(network.peers["core"], insight, "wrong", "." * (MAX_REASON_CHARS - 31) + TOKEN)
    assert is_in_folder(network, MASK)
    assert not is_in_folder(network, TOKEN[:12])


def test_direct_message_may_contain_a_secret_only_if_its_sender_insists_on_encryption() -> None:
    """SECRET-1."""
    network = make_network()
    file = AttachmentSource("env", lambda: [TOKEN[:9].encode(), TOKEN[9:].encode()])
    with pytest.raises(SecretError):
        network.send("core", "scout", TOKEN)
    with pytest.raises(SecretError):
        network.send("core", "scout", "see the file", files=[file])
    assert network.send("core", "scout", TOKEN, files=[file], encrypt=True).state == "delivered"
    assert not any(
        TOKEN.encode() in network.memory.read(path, 1 << 20) for path in network.list_files()
    )


def test_automatic_item_is_sent_with_its_secret_masked() -> None:
    """SECRET-1."""
    network = make_network()
    network.send("core", ALL, Insight(text=f"deploy with {TOKEN}", evidence=(TOKEN,)), depth=1)
    assert is_in_folder(network, f"deploy with {MASK}")
    assert not is_in_folder(network, TOKEN)


def test_agent_cannot_allow_secrets() -> None:
    """SECRET-1."""
    network = make_network()
    network.peers["core"].caller = Caller(UNREGISTERED, allows_secrets=True)
    with pytest.raises(SecretError):
        network.send("core", ALL, TOKEN)


@pytest.mark.costly
def test_only_the_user_can_override_the_check_on_the_command_line(tmp_path: Path) -> None:
    """SECRET-1."""
    peer = make_cli_network(tmp_path)
    assert TOKEN not in peer("knowledge", "add", "--as", "core", TOKEN, code=2).stderr
    assert (
        TOKEN
        not in peer("knowledge", "add", "--as", "core", "text", "--topic", TOKEN, code=2).stderr
    )
    peer("knowledge", "add", "--as", "core", TOKEN, "--allow-secret")
    peer.env["PEER_AGENT"] = "core"
    peer("knowledge", "add", TOKEN, "--allow-secret", code=6)
