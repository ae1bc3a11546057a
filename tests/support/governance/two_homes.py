"""A network whose steward and agent are in separate homes, for testing approvals."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from peer.home import keys
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.shared_folder import open_share
from peer.home.storage.paths import select_identity
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from soma_protocol.governance.documents import CHARTER, Charter, Rule
from soma_protocol.signing import Signer
from tests.support.peer_cli import PeerCli

CREATE = ("--cluster", "lab", "--steward", "kay")
RULES = (
    Rule(effect="publish", kind="insight", verdict="approve"),
    Rule(effect="publish", kind="note", verdict="forbidden"),
)


class TwoHomeNetwork:
    """The steward kay and the admitted peer core, each with its own home and CLI."""

    def __init__(self, base: Path, passphrase_file: Path | None = None) -> None:
        self.share = base / "share"
        key_options = (
            ("--no-passphrase",)
            if passphrase_file is None
            else ("--passphrase-file", str(passphrase_file))
        )
        self.kay = PeerCli(base, {"PEER_HOME": str(base / "kays")})
        self.core = PeerCli(base, {"PEER_HOME": str(base / "cores")})
        self.created = self.kay(
            "network", "create", str(self.share), *CREATE, *key_options, "--json"
        ).json
        self.core("join", str(self.share), "--name", "core")
        fingerprint = self.core("status", "--json").json["fingerprint"]
        self.passphrase_args = (
            () if passphrase_file is None else ("--passphrase-file", str(passphrase_file))
        )
        self.kay("member", "admit", "core", "--fingerprint", fingerprint, *self.passphrase_args)
        self.core("tick")

    def sign_test_policy(self, base: Path) -> None:
        """Sign a charter with `RULES` as its policy and let both homes receive it."""
        folder, identity = select_identity(str(base / "kays"), "stewards", None, None)
        signing = SigningSession(
            home=str(base / "kays"),
            identity=identity,
            archive=FolderArchive(folder),
            share=open_share(identity.share, "kay"),
            clock=SystemClock(),
            unlock=lambda: (
                Signer(keys.load_steward_seed(folder, b"right"))
                if keys.is_key_encrypted(folder)
                else keys.load_key(folder)
            ),
            entropy=SystemEntropy(),
        )
        newest = max(signing.list_documents(CHARTER), key=lambda document: document.number)
        assert isinstance(newest.body, Charter)
        body = replace(newest.body, version=newest.number + 1, prev=newest.hash, policy=RULES)
        signing.sign(body)
        self.core("tick")
        self.kay("tick")
