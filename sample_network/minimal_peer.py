"""A peer that follows only the minimal profile of SPEC.md. It needs POSIX and `cryptography`.

    python minimal_peer.py HOME join FOLDER NAME ROOT     ROOT is shown by `peer network show`
    python minimal_peer.py HOME send TO KIND TEXT [ID]    a note, a question or an answer to ID
    python minimal_peer.py HOME receive                   print each new message as a line of JSON
    python minimal_peer.py HOME heartbeat

Every command but `join` also resends unacknowledged pages and writes a heartbeat. Run one at least
every hour. HOME has the private key and the received messages; never copy it or restore it.
"""

import base64
import contextlib
import fcntl
import hashlib
import json
import os
import re
import sys
import tempfile
import time
from pathlib import Path

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

NAME = r"(?!(all|feed|mail|relay|con|prn|aux|nul|com\d|lpt\d)$)(?!-)[a-z0-9-]{1,32}(?<!-)"
# Any account can write to the folder, so a file may be missing or have any shape.
BAD_FILE = (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError)
KIB = 1024


def require(condition, problem):
    """Raise ValueError unless the condition holds."""
    if not condition:
        raise ValueError(problem)


# ---- Bytes


def canonical(value):
    """Return the canonical JSON of a value."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def encode_signed(document):
    """Return the bytes that a document's signatures and its hash cover."""
    kind, body = document["signed"]["type"].encode(), canonical(document["signed"])
    return b"DSSEv1 %d %b %d %b" % (len(kind), kind, len(body), body)


def sha256(data):
    """Return a hash in hexadecimal."""
    return hashlib.sha256(data).hexdigest()


def hash_document(document):
    """Return the hash of a document."""
    return sha256(encode_signed(document))


def shorten(digest):
    """Return the id or fingerprint for a hexadecimal hash."""
    return base64.b32encode(bytes.fromhex(digest)).decode().lower()[:26]


def encode_base64(data):
    """Return the text of a key or a signature."""
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def is_signed_by(document, keys):
    """Return whether one of the keys has signed the document."""
    for entry in document["signatures"]:
        if entry["key"] in keys:
            key, signature = (base64.urlsafe_b64decode(entry[f] + "==") for f in ("key", "sig"))
            with contextlib.suppress(InvalidSignature):
                Ed25519PublicKey.from_public_bytes(key).verify(signature, encode_signed(document))
                return True
    return False


def covers(scope, target):
    """Return whether a scope contains an address, a cluster or another scope."""
    return scope in ("*", target) or target.endswith((f".{scope}", f"@{scope}"))


# ---- Files


def refuse_links(path):
    """Return a path below a resolved directory, unless it leads through a symbolic link."""
    require(os.path.realpath(path) == str(path), f"{path} is behind a link; remove the link")
    return path


def read(path, size_max=1024 * KIB):
    """Return the content of a regular file within the size limit."""
    require(refuse_links(path).is_file(), f"{path} is missing")
    require(path.stat().st_size <= size_max, f"{path} is too large")
    return path.read_bytes()


def write(path, data, mode=0o644):
    """Replace a file atomically and durably."""
    descriptor, temporary = tempfile.mkstemp(prefix=".", dir=refuse_links(path.parent))
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        os.replace(temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


# ---- The peer


class Peer:
    """One member, whose state is saved before any file that depends on it is published."""

    def __init__(self, home, state):
        self.home, self.state, self.folder = home, state, Path(state["folder"])
        self.name, self.cluster, self.epoch = state["name"], state["cluster"], state["epoch"]
        self.address, self.now = f"{self.name}@{self.cluster}", time.time_ns() // 1_000_000
        self.directory = self.folder / "peers" / self.name
        self.secret = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(state["seed"]))
        self.key = encode_base64(self.secret.public_key().public_bytes_raw())
        self.members, self.halts, self.heads = {}, [], []

    def save(self):
        """Write the state to the home."""
        write(self.home / "state.json", canonical(self.state), 0o600)

    def sign(self, kind, fields):
        """Return a signed document."""
        common = {"type": f"soma/{kind}/1", "network": self.state["network"], "key": self.key}
        document = {"signed": fields | common | {"at": self.now}}
        signature = encode_base64(self.secret.sign(encode_signed(document)))
        return document | {"signatures": [{"key": self.key, "sig": signature}]}

    def publish(self, name, kind, fields):
        """Sign a document, and write it to this peer's directory."""
        self.save()
        for directory in (self.directory / "inbox", (self.directory / name).parent):
            refuse_links(directory).mkdir(parents=True, exist_ok=True)
        (self.directory / "inbox").chmod(0o1777)
        write(self.directory / name, canonical(self.sign(kind, fields)))

    def verify(self, path, kind, signer, **expected):
        """Return the document in a file if the member has signed it with the expected fields."""
        document = json.loads(read(path, 512 * KIB))
        expected |= {"type": f"soma/{kind}/1", "network": self.state["network"]}
        require(expected.items() <= document["signed"].items(), "it belongs elsewhere")
        keys = self.members[signer] & {document["signed"]["key"]}
        require(is_signed_by(document, keys), f"no active key of {signer} has signed it")
        return document

    def remember(self, document):
        """Keep a steward document if the root authorizes its signer, even if its file vanishes."""
        signed, head, digest = document["signed"], document["head"], hash_document(document)
        scope = signed.get("scope", signed.get("cluster", "*"))
        roles = [r for r in self.state["root"]["roles"] if signed["type"] == f"soma/{r['role']}/1"]
        keys = [key for r in roles if covers(r.get("scope", "*"), scope) for key in r["keys"]]
        require(signed["network"] == self.state["network"], "it belongs elsewhere")
        require(is_signed_by(document, keys), "no steward has signed it")
        entry = signed | {"scope": scope, "hash": digest, "seen_at": self.now}
        self.state["documents"].setdefault(digest, entry)
        if len(canonical(head)) < KIB and is_signed_by(head, keys):
            self.state["heads"][head["signed"]["hash"]] = head

    def list_documents(self, kind, target=None):
        """Return the remembered documents of a type that cover a target, newest version first."""
        known = [d for d in self.state["documents"].values() if d["type"] == f"soma/{kind}/1"]
        known.sort(key=lambda document: (-document.get("version", 0), document["hash"]))
        return [document for document in known if not target or covers(document["scope"], target)]

    def read_stewards(self):
        """Find the members' active keys and the halts, or refuse to act."""
        for directory in ("charter", "orders"):
            for path in refuse_links(self.folder / directory).iterdir():
                with contextlib.suppress(*BAD_FILE):
                    self.remember(json.loads(read(path)))
        self.save()
        charters = {c["scope"]: c for c in reversed(self.list_documents("charter", self.address))}
        has_rules = "*" not in charters or any(c.get("policy") for c in charters.values())
        require(not has_rules, "the charter is missing or has rules; use `peer join`")
        has_changed = self.list_documents("root") or self.list_documents("delegation")
        has_expired = self.state["root"].get("until", self.now) < self.now
        require(not has_changed, "the stewards have changed; use `peer join`")
        require(not has_expired, "the root has expired; use `peer join`")
        rosters = [r for r in self.list_documents("roster") if r["cluster"] == self.cluster][:1]
        for member in rosters[0]["members"] if rosters else []:
            revocations = self.list_documents("revocation", f"{member['name']}@{self.cluster}")
            active = {k["key"] for k in member["keys"] if k.get("state", "active") == "active"}
            self.members[member["name"]] = active - {r["key"] for r in revocations}
        require(self.key in self.members.get(self.name, ()), "not a member; ask a steward")
        for order in self.list_documents("order", self.address):
            resumes = self.list_documents("order", order["scope"])
            is_lifted = any(order["hash"] in resume.get("lifts", []) for resume in resumes)
            is_over = self.now - order["seen_at"] >= order.get("duration_ms", float("inf"))
            if order["order"] != "resume" and not is_lifted and not is_over:
                self.halts.append(order)
        hashes = [document["hash"] for document in (*rosters, *charters.values(), *self.halts)]
        self.heads = [self.state["heads"][h] for h in hashes if h in self.state["heads"]][:60]

    def send(self, to, kind, text, reply_to=None):
        """Add a page with one message to the recipient's stream, and return the message's id."""
        require(not self.halts, "this peer is halted; ask a steward to resume it")
        require(self.members.get(to) and to != self.name, f"{to} is not another member")
        require(reply_to or kind != "answer", "an answer needs the ID of its question")
        item = {"author": self.address, "kind": kind, "at": self.now, "body": {"text": text}}
        item["salt"] = shorten(os.urandom(16).hex())
        if reply_to:
            original = json.loads(read(self.home / "messages" / reply_to))
            item |= {"re": reply_to, "thread": original.get("thread", reply_to)}
        require(text and len(canonical(item)) <= 60_000, "the text is empty or over 60 kB")
        stream = self.state["sent"].setdefault(to, {"next": {"seq": 1}, "pages": []})
        require(len(stream["pages"]) < 100, f"{to} has 100 unacknowledged messages; wait")
        seq, digest = stream["next"]["seq"], sha256(canonical(item))
        header = {"author": self.address, "audience": f"{to}@{self.cluster}", "epoch": self.epoch}
        header |= stream["next"] | {"floor": seq - len(stream["pages"]), "items": [digest]}
        page = self.sign("page", header) | {"items": [item]}
        stream["pages"].append(page)
        stream["next"] = {"seq": seq + 1, "prev": hash_document(page)}
        self.save()
        return shorten(digest)

    def deliver(self, to):
        """Forget the pages that the recipient has acknowledged, and write the others."""
        pages, directory = self.state["sent"][to]["pages"], self.folder / "peers" / to
        with contextlib.suppress(*BAD_FILE):  # Without a valid receipt, all pages are kept.
            path = directory / "receipts" / self.cluster / f"{self.name}.json"
            streams = self.verify(path, "receipt", to, author=self.address)["signed"]["streams"]
            heads = [stream.get("head") for stream in streams]
            del pages[: max(n for n, page in enumerate(pages, 1) if hash_document(page) in heads)]
        for page in pages if self.members.get(to) else []:
            name = f"{self.name}.{self.epoch[:8]}.{page['signed']['seq']}.page"
            try:
                write(directory / "inbox" / name, canonical(page))
            except BAD_FILE as error:
                print(f"cannot deliver to {to} yet: {error}", file=sys.stderr)

    def accept_page(self, path, sender, streams):
        """Store the items of a page, and return False if it has to wait for an earlier one."""
        author = f"{sender}@{self.cluster}"
        page = self.verify(path, "page", sender, author=author, audience=self.address)
        header, hashes = page["signed"], [sha256(canonical(item)) for item in page["items"]]
        key, epoch, seq = header["key"], header["epoch"], header["seq"]
        require(path.name == f"{sender}.{epoch[:8]}.{seq:d}.page", "it belongs elsewhere")
        require(hashes == header["items"], "its items were altered")
        fresh = {"key": key, "epoch": epoch, "audience": self.address, "received": 0}
        stream = streams.setdefault(f"{key} {epoch}", fresh)
        if header.get("floor", 1) - 1 > stream["received"]:
            stream["received"] = header["floor"] - 1
            stream.pop("head", None)
        if seq != stream["received"] + 1:
            return seq <= stream["received"]
        require(stream.get("head") in (None, header.get("prev")), "it breaks its stream")
        for item, item_id in zip(page["items"], map(shorten, hashes), strict=True):
            if item["author"] == author and not (self.home / "messages" / item_id).exists():
                self.store_item(sender, item_id, item)
        stream.update(received=seq, head=hash_document(page))
        return True

    def store_item(self, sender, item_id, item):
        """Store an item after its attachments, which stay encrypted, and print it."""
        for digest in (attachment["sha256"] for attachment in item.get("attachments", [])):
            data = read(self.folder / "peers" / sender / "blobs" / digest, 65 * KIB * KIB)
            require(sha256(data) == digest, "an attachment is damaged")
            write(self.home / "messages" / digest, data, 0o600)
        write(self.home / "messages" / item_id, canonical(item), 0o600)
        print(json.dumps(item | {"id": item_id}), flush=True)

    def receive(self, sender):
        """Read a member's pages, acknowledge the valid ones, and remove those that do not wait."""
        streams, finished = self.state["received"].setdefault(sender, {}), []
        paths = refuse_links(self.directory / "inbox").glob(f"{sender}.*.page")
        for path in sorted(paths, key=lambda path: (len(path.name), path.name)):
            try:
                if self.accept_page(path, sender, streams):
                    finished.append(path)
            except BAD_FILE as error:
                print(f"rejected {path.name!r}: {error}", file=sys.stderr)
                finished.append(path)  # Its author writes a genuine page again.
        if finished:
            self.state["seq"] += 1
            receipt = {"author": f"{sender}@{self.cluster}", "reader": self.address}
            receipt |= {"reader_epoch": self.epoch, "seq": self.state["seq"]}
            receipt["streams"] = [s | {"processed": s["received"]} for s in streams.values()][-64:]
            self.publish(f"receipts/{self.cluster}/{sender}.json", "receipt", receipt)
        for path in finished:
            with contextlib.suppress(OSError):
                path.unlink()

    def write_heartbeat(self):
        """Tell the other members that this peer is alive, and promise the next within an hour."""
        seq = self.state["seq"] = self.state["seq"] + 1
        fields = {"author": self.address, "epoch": self.epoch, "seq": seq, "tick": seq}
        fields |= {"next_tick_ms": 3_600_000, "heads": self.heads, "halted": bool(self.halts)}
        fields["lifecycle"] = "paused" if self.halts else "idle"
        self.publish("heartbeat.json", "heartbeat", fields)


# ---- Commands


def join(home, folder, name, fingerprint):
    """Pin the network's root, create a key and publish a card; return the key's fingerprint."""
    marker = json.loads(read(folder / "NETWORK.json"))
    root, network = marker["root"]["signed"], hash_document(marker["root"])
    is_pinned = shorten(network) == fingerprint.lower().replace("-", "")
    require(is_pinned, "the folder has another root; compare it with `peer network show`")
    require(not root.get("encrypted"), "the network is encrypted; use `peer join`")
    labels = [name, *marker["cluster"].split(".")]
    require(all(re.fullmatch(NAME, label) for label in labels), "invalid name; use a-z, 0-9 and -")
    require(not (folder / "peers" / name).exists(), f"{name} is taken; choose another name")
    home.mkdir(0o700)
    (home / "messages").mkdir()
    state = {"folder": str(folder), "name": name, "cluster": marker["cluster"], "root": root}
    state |= {"network": network, "seed": os.urandom(32).hex(), "seq": 0}
    state |= {"epoch": shorten(os.urandom(16).hex())}
    peer = Peer(home, state | {"documents": {}, "heads": {}, "sent": {}, "received": {}})
    peer.publish("card.json", "card", {"name": name, "cluster": peer.cluster})
    return shorten(sha256(peer.secret.public_key().public_bytes_raw()))


@contextlib.contextmanager
def open_peer(home):
    """Yield the admitted peer, and then write its unacknowledged pages and its heartbeat."""
    # Two processes could give two pages the same number, which would freeze the stream.
    fcntl.flock(os.open(home, os.O_RDONLY), fcntl.LOCK_EX)
    peer = Peer(home, json.loads((home / "state.json").read_bytes()))
    peer.read_stewards()
    yield peer
    for recipient in [] if peer.halts else peer.state["sent"]:
        peer.deliver(recipient)
    peer.write_heartbeat()


def run(home, arguments):
    """Run one command."""
    match arguments:
        case ["join", folder, name, root]:
            print(json.dumps({"fingerprint": join(home, Path(folder).resolve(), name, root)}))
        case ["send", _, "note" | "question" | "answer", _, *reply_to] if len(reply_to) < 2:
            with open_peer(home) as peer:
                print(json.dumps({"id": peer.send(*arguments[1:])}))
        case ["receive"]:
            with open_peer(home) as peer:
                for sender in [] if peer.halts else peer.members:
                    peer.receive(sender)
        case ["heartbeat"]:
            with open_peer(home):
                pass
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    os.umask(0o022)
    try:
        run(Path(*sys.argv[1:2]).resolve(), sys.argv[2:])
    except (OSError, ValueError) as problem:
        sys.exit(str(problem))
