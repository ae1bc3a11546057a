"""One case: a living network, files struck in it, ticks, and the account of every struck file.

A case is a function of its seed. Nobody repairs anything by hand but the marker and what stewards
signed and no home has read yet: the peers themselves must get over the rest.
"""

from __future__ import annotations

import traceback
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from hashlib import sha256
from random import Random

from soma_protocol import canonical, limits
from soma_protocol.cache import enable_cache
from soma_protocol.errors import RuleError, ShareError
from soma_registry import layout
from soma_registry.memory import Node
from tests.fuzz import invariants, stewards
from tests.fuzz.content_mutations import BYTE_MUTATIONS, JSON_MUTATIONS
from tests.fuzz.path_mutations import PATH_MUTATIONS, FileChange
from tests.fuzz.signature_mutations import FORGERIES, apply_forgery
from tests.fuzz.world import NAMES, UNREADABLE, classify_path, make_world
from tests.support import homes
from tests.support.network import get_document_path

MUTATIONS_PER_PHASE = (24, 24)  # files, twice, with messages before and two rounds of ticks after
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
OWNER_WRITTEN_KINDS = ("heartbeat", "receipt", "feed", "mail")  # what only its owner writes

QUARANTINED = "quarantined with rule and reason"
POSSIBLY_INCOMPLETE = "half written? waits for a second look"
REWRITTEN = "in its owner's place: written anew"
RESTORED = "over what homes remember: put back"
GENUINE = "genuine bytes of that place: known"
REPORTED = "cannot be read: in the report"
IGNORED_NAME = "no name of ours: nobody's"
CARD = "card: only `admit` reads it, and refuses"
UNREAD = "nobody had reason to look"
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
)


@dataclass(frozen=True, slots=True)
class MutatedFile:
    """A file as it was left: what was done, where, and what stands there; `known`: genuine."""

    mutation: str
    path: str
    node: Node
    is_genuine: bool

    @property
    def digest(self) -> str:
        """How the log of reads calls it."""
        data = self.node
        if not isinstance(data, bytes) or len(data) > limits.steward_bytes_max:
            return UNREADABLE
        return sha256(data).hexdigest()


@dataclass(slots=True)
class FuzzStats:
    """What became of everything, over many cases."""

    cases: int = 0
    ticks: int = 0
    files: int = 0
    outcomes: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    rules: Counter[str] = field(default_factory=Counter)
    kinds: Counter[str] = field(default_factory=Counter)
    failures: list[tuple[int, str]] = field(default_factory=list)


def run_case(seed: int, stats: FuzzStats) -> None:
    """Play one case and add it to the account; what went wrong stands in `failures`."""
    case = _Case(seed, stats)
    try:
        with enable_cache(4_000):
            case.run()
    except AssertionError as error:
        stats.failures.append((seed, str(error)))
    except Exception:  # noqa: BLE001
        # Whatever leaves a tick is what the campaign looks for: it is told with its seed.
        stats.failures.append((seed, traceback.format_exc()))
    stats.cases += 1
    stats.ticks += case.world.tick_count


class _Case:
    def __init__(self, seed: int, stats: FuzzStats) -> None:
        self.seed = seed
        self.stats = stats
        self.rng = Random(seed)
        self.world = make_world(seed)
        self.mutated: dict[str, MutatedFile] = {}
        self.initial_paths = set(self.world.network.list_files())

    def run(self) -> None:
        """Traffic, strikes, ticks; then peace, until all has arrived."""
        for turn, count in enumerate(MUTATIONS_PER_PHASE):
            for number in range(self.rng.randint(4, 10)):
                self.world.send_random_message(self.rng, 1_000 * (turn + 1) + number)
            if self.rng.random() < 0.2:
                self._sign_new_roster()
            stewards.approve_requests(self.world, self.rng.randrange(2))
            self._mutate_files(count)
            if self.rng.random() < 0.04:
                self._check_false_marker()
            self._run_round(reapply=self.rng.random() < 0.8)
            self._run_round(reapply=self.rng.random() < 0.5)
        self._check_invariants()
        assert not (found := stewards.find_steward_violations(self.world)), "; ".join(found)
        self._recover()
        self._check_invariants()
        for struck in self.mutated.values():
            self._record_verdict(struck)

    def _sign_new_roster(self) -> None:
        """A roster that nobody has read when the strikes begin."""
        document = self.world.network.sign_roster(self.world.network.members())
        self.world.genuine[get_document_path(document)].append(document.data)

    # ------------------------------------------------------------------------------- striking

    def _mutate_files(self, count: int) -> None:
        for _ in range(count):
            how, puts = self._draw_mutation(self._choose_target())
            for where, node in puts:
                if where == layout.MARKER or node == self.world.get_node(where):
                    continue
                known = node in self.world.genuine[where]
                self.world.set_node(where, node)
                if node == {}:
                    self.mutated.pop(where, None)
                else:
                    self.mutated[where] = MutatedFile(how, where, node, known)

    def _choose_target(self) -> str:
        """A file on the share: rather one that somebody waits for."""
        by_kind: dict[str, list[str]] = defaultdict(list)
        for path in self.world.network.list_files():
            if (kind := classify_path(path)) not in ("marker", "other"):
                by_kind[kind].append(path)
        kinds = [kind for kind in sorted(by_kind) for _ in range(WEIGHTS.get(kind, 1))]
        paths = by_kind[self.rng.choice(kinds)]
        new = [path for path in paths if path not in self.initial_paths]
        return self.rng.choice(new if new and self.rng.random() < 0.8 else paths)

    def _draw_mutation(self, path: str) -> tuple[str, list[FileChange]]:
        """(what is done, what then stands where), one of all mutations."""
        hows = [*BYTE_MUTATIONS, *PATH_MUTATIONS]
        if classify_path(path) != "attachment":  # which are no documents
            hows += [*JSON_MUTATIONS, *FORGERIES, *FORGERIES]
        how = self.rng.choice(hows)
        if how in PATH_MUTATIONS:
            return how, PATH_MUTATIONS[how](self.world, path, self.rng)
        data = self.world.get_node(path)
        if not isinstance(data, bytes):
            return how, []
        if how in FORGERIES:
            return how, [
                (path, apply_forgery(FORGERIES[how], data, self.rng, self.world.attacker_keys))
            ]
        return how, [(path, (BYTE_MUTATIONS.get(how) or JSON_MUTATIONS[how])(data, self.rng))]

    def _check_false_marker(self) -> None:
        """TICK-4: nobody believes anything in a folder with another marker, or none."""
        data = self.world.get_node(layout.MARKER)
        assert isinstance(data, bytes)
        how = self.rng.choice([*BYTE_MUTATIONS, *JSON_MUTATIONS, "of another network"])
        other = self.world.other_network.read_file(layout.MARKER)
        changed = (
            other
            if how not in BYTE_MUTATIONS | JSON_MUTATIONS
            else (BYTE_MUTATIONS | JSON_MUTATIONS)[how](data, self.rng)
        )
        self.world.set_node(layout.MARKER, changed)
        before = self.world.network.list_files()
        for name in NAMES:
            try:
                self.world.tick(name)
                taken = True
            except ShareError:
                taken = False
            # The hint beside the root may change, and members that nobody knows.
            assert not taken or _has_same_root(data, changed), f"{name} ticks under a marker: {how}"
            if not taken:
                assert self.world.network.list_files() == before, (
                    f"{name} wrote under a false marker"
                )
                before = self.world.network.list_files()
        self.world.set_node(layout.MARKER, data)
        self.stats.outcomes["marker: " + how]["exit 5, nothing read or written"] += 1
        self.stats.files += 1

    # ------------------------------------------------------------------------------- ticking

    def _run_round(self, *, reapply: bool = False) -> None:
        """Everybody ticks; `holds`: what somebody mends meanwhile is struck the same way again."""
        for name in self.rng.sample(NAMES, len(NAMES)):
            for struck in self.mutated.values() if reapply else ():
                if self.world.get_node(struck.path) != struck.node:
                    self.world.set_node(struck.path, struck.node)
            report = self.world.tick(name)
            assert report.state == "idle", f"{name} is {report.state}: {report.problems}"
            assert report.seq, f"{name} did not beat"

    def _recover(self) -> None:
        """The stewards place again what nobody had read; then everything arrives, exactly once.

        What waits for a yes gets it first.
        """
        stewards.approve_requests(self.world, 100)
        for document in self.world.network.signing.archive:
            self.world.set_node(get_document_path(document), document.data)
        for _ in range(MAX_RECOVERY_ROUNDS):
            self._run_round()
            lacking = invariants.find_delivery_errors(self.world)
            if not lacking:
                break
        else:
            raise AssertionError(
                f"not all arrived in {MAX_RECOVERY_ROUNDS} rounds of peace: {lacking}"
            )
        for _ in NAMES:  # everybody looks at one of its own receipts a tick
            self._run_round()

    # ------------------------------------------------------------------------------- judging

    def _check_invariants(self) -> None:
        found = invariants.find_violations(self.world) + invariants.find_accepted_forged_cards(
            self.world
        )
        assert not found, "accepted: " + "; ".join(found)

    def _record_verdict(self, mutated: MutatedFile) -> None:
        verdict = self._classify(mutated)
        self.stats.files += 1
        self.stats.outcomes[mutated.mutation][verdict] += 1
        self.stats.kinds[classify_path(mutated.path)] += 1

    def _classify(self, mutated: MutatedFile) -> str:
        kind = classify_path(mutated.path)
        path = mutated.path
        met = self.world.reads.get((path, mutated.digest), set())
        stays = self.world.get_node(path) == mutated.node
        if rules := self._find_quarantine_rules(mutated, {name for name, _ in met}):
            self.stats.rules.update(rules)
            return QUARANTINED
        if mutated.is_genuine:
            return GENUINE
        if not met:
            return {"other": IGNORED_NAME, "card": CARD}.get(kind, UNREAD)
        if kind in STEWARD_KINDS and self.world.genuine.get(path):
            assert not stays, f"{path} ({mutated.mutation}) is never put back"
            return RESTORED
        if kind in OWNER_WRITTEN_KINDS:
            met = {(name, turn) for name, turn in met if name != path.split("/")[1]}
        if kind == "attachment" or not met:  # whether all came, and came whole, is told elsewhere
            # Nothing of its owner belongs there yet; or, SEND-11, it goes when its owner writes
            # to that reader again.
            none_yet = not isinstance(mutated.node, bytes) and not self.world.genuine.get(path)
            if none_yet or (kind in ("mail", "attachment") and stays):
                return UNREAD
            assert not stays, f"{path} ({mutated.mutation}) is never written anew by its owner"
            return REWRITTEN
        if any(path in problem for _, problem in self.world.problems):
            return REPORTED
        turns = Counter(name for name, _ in met)
        if isinstance(mutated.node, bytes) and _is_torn(mutated.node):
            assert max(turns.values()) == 1, f"{path} ({mutated.mutation}) was seen again: {turns}"
            return POSSIBLY_INCOMPLETE
        raise AssertionError(
            f"{path} ({mutated.mutation}) was met by {turns}, and nobody says why not"
        )

    def _find_quarantine_rules(self, mutated: MutatedFile, names: set[str]) -> list[str]:
        found = []
        for name in sorted(names & set(NAMES)):
            rows = [
                one
                for one in homes.list_quarantined(self.world.network.peers[name])
                if one.file == mutated.path
                and one.digest in (mutated.digest, sha256(b"").hexdigest())
            ]
            assert all(one.rule and one.reason for one in rows)
            found += [one.rule for one in rows]
        return found


def _is_torn(data: bytes) -> bool:
    try:
        canonical.decode(data)
    except RuleError:
        return True
    return False


def _has_same_root(first: bytes, second: bytes) -> bool:
    try:
        return bool(canonical.decode(first)["root"] == canonical.decode(second)["root"])
    except (RuleError, KeyError, TypeError):
        return False
