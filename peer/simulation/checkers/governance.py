"""What stewards and votes decided holds for everybody, and what nobody decided for nobody."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.parsing import (
    BALLOT,
    CHARTER,
    DECISION,
    ORDER,
    PAGE,
    compute_request_hash,
    list_page_item_ids,
    parse_document,
    parse_page_path,
    parse_signed_message,
)
from peer.simulation.world import World
from peer.storage import Home
from soma_protocol.records import record


@record
class SignedOrder:
    """One order with its bytes and the path at which it stands."""

    path: str
    data: bytes
    body: dict[str, Any]


class OrderIndex:
    """Every order ever signed, by digest."""

    def __init__(self, world: World) -> None:
        self._signed = world.ledger.signed
        self._indexed_count = 0
        self._orders: dict[str, SignedOrder] = {}

    def by_digest(self) -> dict[str, SignedOrder]:
        """The orders there are by now."""
        if len(self._signed) == self._indexed_count:
            return self._orders
        for data in [*self._signed.values()][self._indexed_count :]:
            read = parse_document(data)
            if read is not None and read.type == ORDER:
                self._orders[read.digest] = SignedOrder(
                    f"orders/{read.digest[:16]}.json", data, read.body
                )
        self._indexed_count = len(self._signed)
        return self._orders

    def find_effective_halts(self, address: str, known: Collection[str]) -> set[str]:
        """The halts among the known orders that hold for an address."""
        known_orders = {d: o.body for d, o in self.by_digest().items() if d in known}
        return {
            digest
            for digest, body in known_orders.items()
            if body["order"] == "halt"
            and scope_covers(body["scope"], address)
            and not any(_resume_lifts_halt(other, digest, body) for other in known_orders.values())
        }


def _resume_lifts_halt(resume: dict[str, Any], digest: str, halt: dict[str, Any]) -> bool:
    if resume["order"] != "resume" or digest not in resume.get("lifts", ()):
        return False
    outer = resume["scope"]
    inner = halt["scope"]
    return bool(outer == inner or ("@" not in outer and _scope_contains(outer, inner)))


def _scope_contains(outer: str, inner: str) -> bool:
    if inner == "*":
        return outer == "*"
    return scope_covers(outer, inner if "@" in inner else f"anybody@{inner}")


def scope_covers(scope: str, address: str) -> bool:
    """Whether a scope (`*`, an address, a cluster or a region) takes in a full address."""
    cluster = address.partition("@")[2]
    return scope in ("*", address, cluster) or ("@" not in scope and cluster.endswith(f".{scope}"))


# Orders are read again at most once a second.
ORDER_CACHE_MS = 1_500


@dataclass(slots=True)
class _Restrictions:
    """What binds somebody in one tick or send: digests of orders."""

    home: Home
    newest_row_id: int
    stored: set[str] = field(default_factory=set)
    visible: set[str] = field(default_factory=set)
    hidden: set[str] = field(default_factory=set)
    announced: dict[str, set[str]] = field(default_factory=dict)  # by which heartbeats


class HaltChecker(Checker):
    """Whoever is halted, or told of an order that is hidden, acts on nothing and sends nothing.

    Covered is whom a halt covers that its home remembers, or that it could see before its tick or
    send and sees still, until its home holds a resume that lifts it. Paused is who remembers a
    signed head of an order that it cannot find, or hears one from an honest neighbour in this tick.
    What a trouble of its drive kept it from reading, it could not see; a heartbeat of an epoch that
    existed in two homes may be over for it. The covered form no page, place none, act on no item
    and write no message; the paused, besides, write nothing but a missing marker (LAYOUT-12),
    without which they could not look for that order.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._orders = OrderIndex(world)
        self._stacks: dict[Instance, list[_Restrictions]] = {}
        self._ended_ms: dict[Instance, int] = {}
        self._ever_stored: dict[Instance, tuple[Home, set[str]]] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        stack = self._stacks.setdefault(instance, [])
        bound = _Restrictions(instance.home, -1)
        stack.append(bound)
        orders = self._orders.by_digest()
        if not orders or not instance.honest:
            return
        bound.newest_row_id = instance.newest_row_id(1)
        held = self._list_stored_orders(instance)
        bound.stored = self._orders.find_effective_halts(instance.identity.address, held)
        bound.hidden = self._list_hidden_orders(instance)
        if self._can_read_orders(instance):
            seen = held | {d for d in orders if self._can_see_order(instance, d)}
            bound.visible = (
                self._orders.find_effective_halts(instance.identity.address, seen) - held
            )
            if operation == "tick":
                bound.announced = self._find_announced_orders(instance, orders.keys() - seen)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        bound = self._stacks[instance][-1]
        # What came of a task is written down all the same, and sent later.
        if bound.newest_row_id >= 0 and instance.home is bound.home and operation != "work":
            rows = instance.home.db.read(
                "SELECT id FROM item WHERE mine = 1 AND n > ?", bound.newest_row_id
            )
            if rows:
                self._require_permitted(instance, f"wrote item {rows[0][0][:8]} in a {operation}")
        self._stacks[instance].pop()
        for outer in self._stacks[instance][-1:]:
            if (
                outer.newest_row_id >= 0
            ):  # what a second process sent is none of what the first one wrote
                outer.newest_row_id = instance.newest_row_id(1)
        self._ended_ms[instance] = self.world.now_ms

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        self._require_permitted(instance, f"processed item {item_id[:8]}")

    def on_signed(self, instance: Instance, message: bytes) -> None:
        if b" soma/page/1 " in message[:40] and self._is_restricted(instance):
            page = parse_signed_message(message)
            if page is not None and page.type == PAGE:
                what = f"formed page {page.body['seq']} to {page.body['audience']}"
                self._require_permitted(instance, what)

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        if self._is_restricted(instance) and path != "NETWORK.json":
            if parse_page_path(path) is not None:
                self._require_permitted(instance, f"placed {path}")
            bound = self._stacks[instance][-1]
            for digest in self._filter_still_hidden(instance, bound.hidden):
                self.fail(instance.name, f"wrote {path} although order {digest[:8]} is hidden")

    def _is_restricted(self, instance: Instance) -> bool:
        stack = self._stacks.get(instance) or []
        return bool(stack) and stack[-1].newest_row_id >= 0

    def _require_permitted(self, instance: Instance, action: str) -> None:
        if not self._is_restricted(instance):
            return
        bound = self._stacks[instance][-1]
        if bound.stored or bound.visible:
            held = self._list_stored_orders(instance)
            known = held | {d for d in bound.visible if self._can_see_order(instance, d)}
            holding = self._orders.find_effective_halts(instance.identity.address, known)
            for digest in sorted(holding & (bound.stored | bound.visible)):
                scope = self._orders.by_digest()[digest].body["scope"]
                how = "remembered" if digest in bound.stored else "visible"
                self.fail(instance.name, f"{action} under halt {digest[:8]} of {scope} ({how})")
        hid = instance.view.interceptors.was_hidden
        told = {d for d, beats in bound.announced.items() if not all(map(hid, beats))}
        for digest in self._filter_still_hidden(instance, bound.hidden | told):
            how = "remembered" if digest in bound.hidden else "told by a neighbour"
            self.fail(instance.name, f"{action} although order {digest[:8]} is hidden ({how})")

    def _filter_still_hidden(self, instance: Instance, digests: Iterable[str]) -> list[str]:
        digests = sorted(digests)
        return (
            [d for d in digests if d not in self._list_stored_orders(instance)] if digests else []
        )

    def _list_stored_orders(self, instance: Instance) -> set[str]:
        """The orders that its home holds, or ever held: what was verified once stays in force."""
        rows = instance.home.db.read("SELECT digest FROM document WHERE type = ?", ORDER)
        home, held = self._ever_stored.get(instance, (instance.home, set()))
        if home is not instance.home:
            held = set()
        held.update(row[0] for row in rows)
        self._ever_stored[instance] = (instance.home, held)
        return held

    def _list_hidden_orders(self, instance: Instance) -> set[str]:
        rows = instance.home.db.read("SELECT digest FROM hidden WHERE type = ?", ORDER)
        return {row[0] for row in rows}

    def _can_read_orders(self, instance: Instance) -> bool:
        """Whether it reads the orders anew, on a drive that is there."""
        view = instance.view
        long_ago = (
            self.world.now_ms - self._ended_ms.get(instance, -ORDER_CACHE_MS) >= ORDER_CACHE_MS
        )
        whole = view.peek_file("NETWORK.json") is not None and bool(view.peek_names("charter"))
        return long_ago and whole

    def _can_see_order(self, instance: Instance, digest: str) -> bool:
        order = self._orders.by_digest()[digest]
        view = instance.view
        # Without the marker, or a listing of the charter, it did not come to look for orders.
        if any(map(view.interceptors.was_hidden, ("NETWORK.json", "charter", order.path))):
            return False
        if view.peek_file(order.path) != order.data:
            return False
        return order.path.partition("/")[2] in view.peek_names("orders")

    def _find_announced_orders(
        self, instance: Instance, unseen: Collection[str]
    ) -> dict[str, set[str]]:
        """Orders that it can find nowhere, and the new beats of honest ones that tell of them."""
        told: dict[str, set[str]] = {}
        if not unseen:
            return told
        for name, epoch, seq, _ in instance.neighbours.values():
            other = self.world.instances.get(name)
            if other is None or not other.honest:
                continue
            path = f"peers/{name}/heartbeat.json"
            beat = instance.genuine_heartbeats.get(name)
            if beat is None or beat.epoch != epoch or beat.seq <= seq:
                continue
            if beat.epoch in other.cloned_epochs:
                continue
            read = parse_document(beat.data)
            for head in () if read is None else read.body.get("heads", ()):
                if head["signed"]["hash"] in unseen:
                    told.setdefault(head["signed"]["hash"], set()).add(path)
        return told


# A human can always be reached, and peers can always decide what they may decide (SPEC 16).
ALWAYS_ALLOWED_KINDS = ("escalation", "request", "digest", "erasure", "vote", "certificate")


@record
class _PagedItem:
    """An item as it went into a page: what its home knew of charters and decisions then."""

    id: str
    digest: str
    audience: str
    policies: list[list[dict[str, Any]]]
    denied: bool


class ApprovalChecker(Checker):
    """What needs a steward's yes stands in no page before a yes to exactly that, or after a no.

    Asked of each item at the moment in which its author's key signs the first page that lists it.
    It needs a yes where its home has asked for one, or where the newest charter that it remembers
    says so; charters of this world speak for everybody, and of two with one number both have to ask
    for it. A home that went back in time may sign again what it signed before.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._paged_before: set[tuple[str, str]] = set()
        self._unchecked: dict[Instance, list[_PagedItem]] = {}
        self._indexed_count = 0
        self._approvals: set[tuple[str, str]] = set()  # (hash, who asked)
        self._denials: dict[tuple[str, str], list[str]] = {}  # the digests of what says so

    def on_signed(self, instance: Instance, message: bytes) -> None:
        page = parse_signed_message(message) if b" soma/page/1 " in message[:40] else None
        if page is None or page.type != PAGE:
            return
        for id_, digest in zip(list_page_item_ids(page.body), page.body["items"], strict=True):
            if (instance.name, id_) in self._paged_before:
                continue
            self._paged_before.add((instance.name, id_))
            if instance.honest and self.world.steward.has_required_approval:
                one = self._snapshot_item(instance, id_, digest, page.body["audience"])
                self._unchecked.setdefault(instance, []).append(one)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        for one in self._unchecked.pop(instance, ()):  # its home holds it by now, or it was undone
            if instance.home.db.read_one("SELECT 1 FROM item WHERE id = ?", one.id) is None:
                self._paged_before.discard((instance.name, one.id))
            elif one.denied:
                self.fail(instance.name, f"lets {one.id[:8]} go although a steward said no to it")
            elif self._decision_key(instance, one) not in self._approvals and self._needs_approval(
                instance, one
            ):
                self.fail(instance.name, f"lets {one.id[:8]} go without a steward's yes to it")

    def _snapshot_item(
        self, instance: Instance, item_id: str, digest: str, audience: str
    ) -> _PagedItem:
        one = _PagedItem(item_id, digest, audience, self._read_policies(instance), denied=False)
        self._index_decisions()
        no = self._denials.get(self._decision_key(instance, one), ())
        return replace(one, denied=any(self._has_document(instance, decision) for decision in no))

    def _decision_key(self, instance: Instance, item: _PagedItem) -> tuple[str, str]:
        """What a decision on it names: the hash of what is asked for, and who asks."""
        address = instance.identity.address
        network = self.world.steward.network
        return compute_request_hash(network, address, item.audience, item.digest), address

    def _needs_approval(self, instance: Instance, item: _PagedItem) -> bool:
        if instance.home.db.read_one("SELECT 1 FROM ask WHERE item = ?", item.id) is not None:
            return True
        effect = "publish" if item.audience == "all" else "send"
        # Of what is encrypted both the encrypted item and what is in it are asked about.
        row = instance.home.db.read_one("SELECT kind FROM item WHERE id = ?", item.id)
        kinds = {instance.read_item(item.id, item.audience)["kind"], *(row or ())}
        return bool(item.policies) and all(
            any(_evaluate_policy(policy, effect, kind) == "approve" for kind in sorted(kinds))
            for policy in item.policies
        )

    def _read_policies(self, instance: Instance) -> list[list[dict[str, Any]]]:
        """The policies of the charters with the highest number that its home remembers."""
        rows = instance.home.db.read(
            "SELECT data FROM document WHERE type = ?1 AND number ="
            " (SELECT max(number) FROM document WHERE type = ?1)",
            CHARTER,
        )
        read = [parse_document(row[0]) for row in rows]
        return [one.body.get("policy", []) for one in read if one is not None]

    def _has_document(self, instance: Instance, digest: str) -> bool:
        row = instance.home.db.read_one("SELECT 1 FROM document WHERE digest = ?", digest)
        return row is not None

    def _index_decisions(self) -> None:
        signed = self.world.ledger.signed
        for data in (
            [*signed.values()][self._indexed_count :] if len(signed) > self._indexed_count else ()
        ):
            read = parse_document(data)
            if read is not None and read.type == DECISION:
                named = (read.body["of"], read.body["scope"])
                if read.body["decision"] == "approve":
                    self._approvals.add(named)
                else:
                    self._denials.setdefault(named, []).append(read.digest)
        self._indexed_count = len(signed)


def _evaluate_policy(policy: list[dict[str, Any]], effect: str, kind: str) -> str:
    """What the first rule that fits says; what none fits is free."""
    if kind in ALWAYS_ALLOWED_KINDS:
        return "free"
    for rule in policy:
        if rule["effect"] in ("*", effect) and rule.get("kind", "*") in ("*", kind):
            return str(rule["verdict"])
    return "free"


MAX_DEPTH = 4  # of what may be answered automatically (AUTO-4)


class AuthorizationChecker(Checker):
    """Only stewards rule, and nothing automatic happens that no person asked for.

    Every steward document in a home, and every one that it believes hidden, is one that the steward
    signed. Every automatic item of a home answers, to its author and one deeper, a question or a
    plan that this very home processed, not four deep; of what is automatic only questions to it
    alone. An agent with handlers of its own may ask as well (`ended` asks how much). Or it is a
    certificate of a vote, of which `agreed` asks whether members voted so; or an alert to all of a
    peer that checks itself, which answers nothing, or goes on with such an alert of its own. What
    crosses between clusters `carried` asks about.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._seen: dict[Instance, tuple[Home, int]] = {}
        self._verified: set[bytes] = set()

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if not instance.honest:
            return
        if instance.has_changed(self.name, "document", "hidden"):
            self._check_documents(instance)
        home, newest = self._seen.get(instance, (instance.home, 0))
        newest = newest if home is instance.home else 0
        if not instance.has_changed(f"{self.name} items", "item"):
            return
        rows = instance.home.db.read(
            "SELECT n, id, audience FROM item WHERE mine = 1 AND auto = 1 AND n > ? ORDER BY n",
            newest,
        )
        for n, id_, audience in rows:
            newest = n
            self._check_automatic_item(instance, id_, audience)
        self._seen[instance] = (instance.home, newest)

    def _check_documents(self, instance: Instance) -> None:
        signed = self.world.ledger.signed
        for digest, data in instance.home.db.read("SELECT digest, data FROM document"):
            if data in self._verified:
                continue
            read = parse_document(data)
            if read is None or read.digest != digest or digest not in signed:
                what = "a broken document" if read is None else f"a {read.type}"
                self.fail(instance.name, f"believes {what}, {digest[:8]}, that nobody signed")
            self._verified.add(data)
        for (digest,) in instance.home.db.read("SELECT digest FROM hidden"):
            if digest not in signed:
                self.fail(instance.name, f"misses a document {digest[:8]} that nobody signed")

    def _check_automatic_item(self, instance: Instance, item_id: str, audience: str) -> None:
        item = instance.read_item(item_id, audience)
        if item["kind"] in ("certificate", "mentoring", "task", "step"):
            return  # `agreed`, `guided` and `tasks` ask about those
        if self.world.linked and audience == "all" and is_gossip_item(instance, item):
            return
        if self.world.linked and audience != "all" and item["kind"] == "relay":
            return  # `abroad` asks what becomes of messages that cross
        said = f"sent {item['kind']} {item_id[:8]} by itself"
        if self._is_self_check_alert(instance, item, audience):
            return
        row = instance.home.db.read_one(
            "SELECT kind, auto, state, author, depth, audience FROM item WHERE id = ? AND mine = 0",
            item.get("re") or "",
        )
        if row is None:
            self.fail(instance.name, f"{said}, and it answers nothing that it holds")
        kind, auto, state, author, depth, to = row
        if kind == "encrypted":
            kind = instance.read_item(item["re"], instance.identity.address)["kind"]
        goes_on = ("question", "answer") if instance.has_custom_handlers else ("question",)
        # An answer to another cluster is published: nothing else can reach who asked.
        if auto and (kind not in goes_on or (to == "all" and kind != "answer")):
            self.fail(instance.name, f"{said}, in answer to something automatic of {author}")
        if instance.has_custom_handlers:
            return
        if kind not in ("question", "announcement") or state != "processed":
            self.fail(instance.name, f"{said}, in answer to a {kind} that is {state}")
        if not item.get("auto") or item.get("depth") != depth + 1 or depth >= MAX_DEPTH:
            self.fail(instance.name, f"{said}, {item.get('depth')} deep in answer to {depth}")
        if audience != author:
            self.fail(instance.name, f"{said}, to {audience} and not to {author}")

    def _is_self_check_alert(self, instance: Instance, item: dict[str, Any], audience: str) -> bool:
        if (item["kind"], audience, item.get("depth", 0)) != ("alert", "all", 0):
            return False
        row = instance.home.db.read_one(
            "SELECT auto, kind FROM item WHERE id = ? AND mine = 1", item.get("re") or ""
        )
        return bool(instance.checks) and (item.get("re") is None or row == (1, "alert"))


def is_gossip_item(instance: Instance, item: dict[str, Any]) -> bool:
    """Whether an item carries something, or is about something that was carried."""
    if item["kind"] in ("relay", "erasure"):
        return bool(instance.remote_identities)
    carried = "SELECT 1 FROM carried WHERE id = ?"
    return instance.home.db.read_one(carried, item.get("re") or "") is not None


_BALLOT_FIELDS = ("key", "roster", "members", "version", "proposal", "value")


class QuorumChecker(Checker):
    """What a home takes for agreed has the votes of two thirds of the members who were to decide.

    Counted are the ballots that keys of members were seen to sign, each of exactly this slot and
    this choice, against the roster that stewards signed under the hash that the decision names. A
    hostile member may have signed anything. That voters agree is not demanded: some vote no, or not
    at all.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._yes_voters: dict[tuple[object, ...], set[str]] = {}  # keys that signed it
        self._seen: dict[Home, set[str]] = {}

    def on_signed(self, instance: Instance, message: bytes) -> None:
        ballot = parse_signed_message(message) if b" soma/ballot/1 " in message[:40] else None
        if ballot is not None and ballot.type == BALLOT and ballot.body["yes"]:
            said = tuple(ballot.body[field] for field in _BALLOT_FIELDS)
            self._yes_voters.setdefault(said, set()).add(instance.signer.key)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if not instance.honest or not instance.has_changed(self.name, "certificate"):
            return
        seen = self._seen.setdefault(instance.home, set())
        rows = instance.home.db.read(
            f"SELECT item, {', '.join(_BALLOT_FIELDS)} FROM certificate WHERE taken ORDER BY item"
        )
        for item, *said in rows:
            if item not in seen:
                seen.add(item)
                self._check_certificate(instance, tuple(said))

    def _check_certificate(self, instance: Instance, ballot: tuple[object, ...]) -> None:
        key = ballot[0]
        members = str(ballot[2])
        value = ballot[5]
        roster = parse_document(self.world.ledger.signed.get(members, b""))
        if roster is None or roster.body.get("version") != ballot[1]:
            self.fail(instance.name, f"holds {key} = {value}, agreed on by a roster of nobody")
        voters = [
            {known["key"] for known in member["keys"] if known.get("state", "active") == "active"}
            for member in roster.body["members"]
            if "steward" not in member.get("roles", ())
        ]
        there = [keys for keys in voters if keys]
        signed = self._yes_voters.get(ballot, set()) | self._list_hostile_keys()
        count = sum(bool(keys & signed) for keys in there)
        if count * 3 < 2 * len(there) or not count:
            self.fail(
                instance.name, f"holds {key} = {value} with {count} of {len(there)} members' votes"
            )

    def _list_hostile_keys(self) -> set[str]:
        return {one.signer.key for one in self.world.instances.values() if not one.honest}
