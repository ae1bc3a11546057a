"""One fuzz case: mutate files in a running network, tick, and account for every mutation.

A case depends only on its seed. The harness restores only the marker and steward documents that no
home has read yet. The peers must recover from everything else themselves.

Forgeries and JSON mutations change the plaintext, which is then encrypted again so that it reaches
the verifiers. So do half of the other mutations; the rest act on ciphertext, as the host would.
"""

from __future__ import annotations

import traceback
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from hashlib import sha256
from random import Random

from soma_protocol import canonical, limits
from soma_protocol.cache import enable_cache
from soma_protocol.errors import RuleError, ShareError, UnknownKeyError
from soma_registry import layout
from soma_registry.memory import Node
from tests.fuzz import invariants, stewards
from tests.fuzz.ciphertext_mutations import CIPHERTEXT_MUTATIONS
from tests.fuzz.content_mutations import BYTE_MUTATIONS, JSON_MUTATIONS
from tests.fuzz.key_documents import run_key_case
from tests.fuzz.path_mutations import PATH_MUTATIONS, FileChange
from tests.fuzz.signature_mutations import FORGERIES, apply_forgery
from tests.fuzz.world import NAMES, UNREADABLE, classify_path, make_world
from tests.support import homes
from tests.support.network import get_document_path

# Each phase sends messages, mutates this many files and runs two rounds of ticks.
MUTATIONS_PER_PHASE = (24, 24)
MAX_RECOVERY_ROUNDS = 16
WEIGHTS = {
    "message": 6,
    "attachment": 3,
    "feed": 4,
    "mail": 4,
    "heartbeat": 4,
    "receipt": 4,
    "order": 2,
}
STEWARD_KINDS = ("root", "charter", "roster", "delegation", "revocation", "order")
OWNER_WRITTEN_KINDS = ("heartbeat", "receipt", "feed", "mail")

QUARANTINED = "quarantined with rule and reason"
POSSIBLY_INCOMPLETE = "possibly incomplete: awaits a second read"
REWRITTEN = "rewritten by its owner"
RESTORED = "steward document restored from a home"
GENUINE = "genuine content for that path"
REPORTED = "unreadable: listed in the tick report"
IGNORED_NAME = "not a protocol file name: ignored"
CARD = "card: read and rejected only by `admit`"
UNREAD = "never read"
CONTAINED = "no leak or false member, and delivery resumed"
UNKNOWN_KEY = "names an unknown key: retried until its owner rewrote it"
VERDICTS = (
    QUARANTINED,
    POSSIBLY_INCOMPLETE,
    REPORTED,
    REWRITTEN,
    RESTORED,
    GENUINE,
    IGNORED_NAME,
    CARD,
    UNREAD,
    UNKNOWN_KEY,
    CONTAINED,
)


@dataclass(frozen=True, slots=True)
class MutatedFile:
    """A mutated path and its new node; `is_genuine` if that content was once really there.

    `content` is the plaintext, or None if the node does not decrypt.
    """

    mutation: str
    path: str
    node: Node
    content: bytes | None
    is_genuine: bool

    @property
    def digest(self) -> str:
        """The key under which reads of this content are recorded."""
        data = self.node
        if not isinstance(data, bytes) or len(data) > limits.steward_bytes_max:
            return UNREADABLE
        return sha256(data).hexdigest()


@dataclass(slots=True)
class FuzzStats:
    """Totals, verdicts and failures accumulated over many fuzz cases."""

    cases: int = 0
    ticks: int = 0
    files: int = 0
    outcomes: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    rules: Counter[str] = field(default_factory=Counter)
    kinds: Counter[str] = field(default_factory=Counter)
    failures: list[tuple[int, str]] = field(default_factory=list)


def run_case(seed: int, stats: FuzzStats) -> None:
    """Run one fuzz case and add its results, including any failure, to `stats`."""
    case = _Case(seed, stats)
    try:
        with enable_cache(4_000):
            case.run()
            stats.outcomes[run_key_case(seed)][CONTAINED] += 1
            stats.files += 1
    except AssertionError as error:
        stats.failures.append((seed, str(error)))
    except Exception:  # noqa: BLE001
        # An exception that escapes a tick is a finding, so record it with its seed.
        stats.failures.append((seed, traceback.format_exc()))
    stats.cases += 1
    stats.ticks += case.world.tick_counts.total()


class _Case:
    def __init__(self, seed: int, stats: FuzzStats) -> None:
        self.seed = seed
        self.stats = stats
        self.rng = Random(seed)
        self.world = make_world(seed)
        self.mutated: dict[str, MutatedFile] = {}
        self.initial_paths = set(self.world.network.list_files())

    def run(self) -> None:
        """Send messages, mutate files and tick, then recover until everything is delivered."""
        for phase, count in enumerate(MUTATIONS_PER_PHASE):
            for number in range(self.rng.randint(4, 10)):
                self.world.send_random_message(self.rng, 1_000 * (phase + 1) + number)
            if self.rng.random() < 0.2:
                self._sign_new_roster()
            stewards.approve_requests(self.world, self.rng.randrange(2))
            self._mutate_files(count)
            if self.rng.random() < 0.04:
                self._check_false_marker()
            self._run_round(reapply=self.rng.random() < 0.8)
            self._run_round(reapply=self.rng.random() < 0.5)
        self._check_invariants()
        assert not (violations := stewards.find_steward_violations(self.world)), "; ".join(
            violations
        )
        self._recover()
        self._check_invariants()
        for mutated in self.mutated.values():
            self._record_verdict(mutated)

    def _sign_new_roster(self) -> None:
        """Sign a roster that no peer has read before the mutations start."""
        document = self.world.network.sign_roster(self.world.network.members())
        self.world.genuine[get_document_path(document)].append(document.data)

    # ------------------------------------------------------------------------------- mutation

    def _mutate_files(self, count: int) -> None:
        for _ in range(count):
            mutation, changes = self._draw_mutation(self._choose_target())
            for path, node in changes:
                if path == layout.MARKER or node == self.world.get_node(path):
                    continue
                content = self.world.decrypt(path, node) if isinstance(node, bytes) else None
                is_genuine = content is not None and any(
                    content == self.world.decrypt(path, data) for data in self.world.genuine[path]
                )
                self.world.set_node(path, node)
                if node == {}:
                    self.mutated.pop(path, None)
                else:
                    self.mutated[path] = MutatedFile(mutation, path, node, content, is_genuine)

    def _choose_target(self) -> str:
        """Choose a file to mutate, preferring new files that a peer still has to read."""
        by_kind: dict[str, list[str]] = defaultdict(list)
        for path in self.world.network.list_files():
            if (kind := classify_path(path)) not in ("marker", "other"):
                by_kind[kind].append(path)
        kinds = [kind for kind in sorted(by_kind) for _ in range(WEIGHTS.get(kind, 1))]
        paths = by_kind[self.rng.choice(kinds)]
        new = [path for path in paths if path not in self.initial_paths]
        return self.rng.choice(new if new and self.rng.random() < 0.8 else paths)

    def _draw_mutation(self, path: str) -> tuple[str, list[FileChange]]:
        """Choose a random mutation for a file and return its name and its file changes."""
        names = [*BYTE_MUTATIONS, *PATH_MUTATIONS]
        if classify_path(path) != "attachment":  # Attachments are not signed JSON documents.
            names += [*JSON_MUTATIONS, *FORGERIES, *FORGERIES]
        data = self.world.get_node(path)
        content = self.world.decrypt(path, data) if isinstance(data, bytes) else None
        if content not in (None, data):
            names += [*CIPHERTEXT_MUTATIONS] * 2
        mutation = self.rng.choice(names)
        has_keys = self.rng.random() < 0.5
        if mutation in PATH_MUTATIONS:
            return mutation, [
                (target, self.world.reencrypt(target, node) if has_keys else node)
                for target, node in PATH_MUTATIONS[mutation](self.world, path, self.rng)
            ]
        if not isinstance(data, bytes):
            return mutation, []
        is_raw = mutation in CIPHERTEXT_MUTATIONS or (mutation in BYTE_MUTATIONS and not has_keys)
        if is_raw or content is None:
            return mutation, [(path, self._mutate_bytes(mutation, data))]
        changed = self._mutate_bytes(mutation, content)
        return mutation, [(path, self.world.network.files.encode(path, changed))]

    def _mutate_bytes(self, mutation: str, data: bytes) -> bytes:
        if mutation in FORGERIES:
            return apply_forgery(FORGERIES[mutation], data, self.rng, self.world.attacker_keys)
        return (BYTE_MUTATIONS | JSON_MUTATIONS | CIPHERTEXT_MUTATIONS)[mutation](data, self.rng)

    def _check_false_marker(self) -> None:
        """Check that peers refuse a shared folder whose marker is false or missing.

        See ROOT-5.
        """
        data = self.world.get_node(layout.MARKER)
        assert isinstance(data, bytes)
        mutation = self.rng.choice([*BYTE_MUTATIONS, *JSON_MUTATIONS, "of another network"])
        other = self.world.other_network.read_file(layout.MARKER)
        changed = (
            other
            if mutation not in BYTE_MUTATIONS | JSON_MUTATIONS
            else (BYTE_MUTATIONS | JSON_MUTATIONS)[mutation](data, self.rng)
        )
        self.world.set_node(layout.MARKER, changed)
        before = self.world.network.list_files()
        for name in NAMES:
            try:
                self.world.tick(name)
                accepted = True
            except ShareError:
                accepted = False
            # The hint next to the root and unknown fields may change harmlessly.
            assert not accepted or _has_same_root(data, changed), (
                f"{name} accepted a false marker: {mutation}"
            )
            if not accepted:
                assert self.world.network.list_files() == before, (
                    f"{name} wrote under a false marker"
                )
                before = self.world.network.list_files()
        self.world.set_node(layout.MARKER, data)
        self.stats.outcomes["marker: " + mutation]["exit 5, nothing read or written"] += 1
        self.stats.files += 1

    # ------------------------------------------------------------------------------- ticks

    def _run_round(self, *, reapply: bool = False) -> None:
        """Tick every peer; with `reapply`, redo any mutation that a peer has repaired."""
        for name in self.rng.sample(NAMES, len(NAMES)):
            for mutated in self.mutated.values() if reapply else ():
                if self.world.get_node(mutated.path) != mutated.node:
                    self.world.set_node(mutated.path, mutated.node)
            report = self.world.tick(name)
            assert report.state == "idle", f"{name} is {report.state}: {report.problems}"
            assert report.seq, f"{name} wrote no heartbeat"

    def _recover(self) -> None:
        """Approve all requests, restore steward documents and tick until all is delivered once."""
        stewards.approve_requests(self.world, 100)
        for document in self.world.network.signing.archive:
            self.world.set_node(get_document_path(document), document.data)
        for _ in range(MAX_RECOVERY_ROUNDS):
            self._run_round()
            errors = invariants.find_delivery_errors(self.world)
            if not errors:
                break
        else:
            raise AssertionError(
                f"delivery is incomplete after {MAX_RECOVERY_ROUNDS} fault-free rounds: {errors}"
            )
        for _ in NAMES:  # Each peer audits one of its own receipts per tick.
            self._run_round()

    # ------------------------------------------------------------------------------- verification

    def _check_invariants(self) -> None:
        violations = invariants.find_violations(self.world)
        violations += invariants.find_accepted_forged_cards(self.world)
        assert not violations, "accepted: " + "; ".join(violations)

    def _record_verdict(self, mutated: MutatedFile) -> None:
        verdict = self._classify(mutated)
        self.stats.files += 1
        self.stats.outcomes[mutated.mutation][verdict] += 1
        self.stats.kinds[classify_path(mutated.path)] += 1

    def _classify(self, mutated: MutatedFile) -> str:
        """Return how the peers handled a mutated file, failing if they ignored it silently."""
        kind = classify_path(mutated.path)
        path = mutated.path
        reads = self.world.reads.get((path, mutated.digest), set())
        remains = self.world.get_node(path) == mutated.node
        if rules := self._find_quarantine_rules(mutated, {name for name, _ in reads}):
            self.stats.rules.update(rules)
            return QUARANTINED
        if mutated.is_genuine:
            return GENUINE
        if not reads:
            return {"other": IGNORED_NAME, "card": CARD}.get(kind, UNREAD)
        if kind in STEWARD_KINDS and self.world.genuine.get(path):
            assert not remains, f"{path} ({mutated.mutation}) was never restored"
            return RESTORED
        if kind in OWNER_WRITTEN_KINDS:
            reads = {(name, tick) for name, tick in reads if name != path.split("/")[1]}
        if kind == "attachment" or not reads:  # Delivery of attachments is checked separately.
            # Either the owner has not used this path yet, or it clears the path the next time it
            # writes to that recipient (SEND-11).
            is_unused = not isinstance(mutated.node, bytes) and not self.world.genuine.get(path)
            if is_unused or (kind in ("mail", "attachment") and remains):
                return UNREAD
            assert not remains, f"{path} ({mutated.mutation}) was never rewritten by its owner"
            return REWRITTEN
        return self._classify_read_file(mutated, reads)

    def _classify_read_file(self, mutated: MutatedFile, reads: set[tuple[str, int]]) -> str:
        """Return why a file's readers did not quarantine it, failing if there is no reason."""
        path = mutated.path
        remains = self.world.get_node(path) == mutated.node
        if any(path in problem for _, problem in self.world.problems):
            return REPORTED
        if classify_path(path) in ("feed", "receipt") and self._names_unknown_key(mutated):
            assert not remains, f"{path} ({mutated.mutation}) was never rewritten by its owner"
            return UNKNOWN_KEY
        read_counts = Counter(name for name, _ in reads)
        if isinstance(mutated.node, bytes) and _is_torn(mutated.content or b""):
            assert max(read_counts.values()) == 1, (
                f"{path} ({mutated.mutation}) was seen again: {read_counts}"
            )
            return POSSIBLY_INCOMPLETE
        raise AssertionError(
            f"{path} ({mutated.mutation}) was read by {read_counts} but neither quarantined nor "
            "reported"
        )

    def _names_unknown_key(self, mutated: MutatedFile) -> bool:
        """Return whether a file's reader lacks its key, which a later roster could explain."""
        route = layout.parse_direct_path(mutated.path)
        share = self.world.network.peers[route.reader if route else NAMES[0]].share
        try:
            share.decode(mutated.path, mutated.node if isinstance(mutated.node, bytes) else b"")
        except ShareError as error:
            return isinstance(error, UnknownKeyError)
        return False

    def _find_quarantine_rules(self, mutated: MutatedFile, names: set[str]) -> list[str]:
        rules = []
        digests = [sha256(data).hexdigest() for data in (b"", mutated.content or b"")]
        for name in sorted(names & set(NAMES)):
            rows = [
                entry
                for entry in homes.list_quarantined(self.world.network.peers[name])
                if entry.file == mutated.path and entry.digest in (mutated.digest, *digests)
            ]
            assert all(entry.rule and entry.reason for entry in rows)
            rules += [entry.rule for entry in rows]
        return rules


def _is_torn(data: bytes) -> bool:
    try:
        canonical.decode(data)
    except RuleError:
        return True
    return False


def _has_same_root(first: bytes, second: bytes) -> bool:
    try:
        return bool(canonical.decode(first)["root"] == canonical.decode(second)["root"])
    except RuleError, KeyError, TypeError:
        return False
