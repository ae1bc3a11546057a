"""Checkers for halts, approvals and steward authority."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from peer.home.storage import Home
from soma_protocol.records import record
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.extensions import list_workloads
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import (
    CHARTER,
    DECISION,
    ORDER,
    PAGE,
    SignedPayload,
    compute_approval_hash,
    list_page_item_ids,
    parse_document,
    parse_page_path,
)
from tests.simulation.simulator.world import World


def _find_effective_halts(world: World, instance: Instance, known: Collection[str]) -> set[str]:
    """Return the hashes of the halts in `known` that apply to a peer and are not lifted."""
    orders = [order for order in world.ledger.list_signed(ORDER) if order.hash in known]
    return {
        digest
        for _, digest, body in orders
        if body["order"] == "halt"
        and scope_covers(body["scope"], instance.identity.address)
        and not any(_resume_lifts_halt(other.body, digest, body) for other in orders)
    }


def _resume_lifts_halt(resume: dict[str, Any], digest: str, halt: dict[str, Any]) -> bool:
    """Return whether an order is a resume that names a halt and contains its scope."""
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
    """Return whether a scope (`*`, an address, a cluster or a region) covers an address."""
    cluster = address.partition("@")[2]
    return scope in ("*", address, cluster) or ("@" not in scope and cluster.endswith(f".{scope}"))


# Peers reread the orders at most once a second; this leaves a margin.
ORDER_CACHE_MS = 1_500


@dataclass(slots=True)
class _Restrictions:
    """The orders that restrict a peer during one operation, as sets of digests.

    Attributes:
        newest_row_id: The peer's newest own item at the start, or -1 if nothing is checked.
        stored: Effective halts that are stored in the home.
        visible: Effective halts that are readable on the drive but not yet stored.
        hidden: Orders that the home knows to exist but cannot find.
        announced: Unreadable orders, each with the paths of the heartbeats that announce it.
    """

    home: Home
    newest_row_id: int
    stored: set[str] = field(default_factory=set)
    visible: set[str] = field(default_factory=set)
    hidden: set[str] = field(default_factory=set)
    announced: dict[str, set[str]] = field(default_factory=dict)


class HaltChecker(Checker):
    """Check that a peer does and sends nothing while it is halted or an order is hidden.

    A peer is *halted* if a halt that covers it is stored in its home, or was visible before the
    operation and still is, until the home stores a resume that lifts it. It must not build or write
    pages, process items or create messages.

    A peer is *paused* if it has the signed head (a short proof of existence) of an order that it
    cannot find, or receives one from an honest neighbour in this tick. In addition to the above, it
    must write nothing except a missing NETWORK.json (LAYOUT-7), which it needs in order to look
    for the order.

    Files that a drive fault hid from the peer do not count as visible. Heartbeats of an epoch that
    existed in two homes are ignored, because the peer may consider that epoch ended.
    """

    name = "halts"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._stacks: dict[Instance, list[_Restrictions]] = {}
        self._ended_ms: dict[Instance, int] = {}
        self._ever_stored: dict[Home, set[str]] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Record which halts and missing orders forbid the peer to act in this operation."""
        stack = self._stacks.setdefault(instance, [])
        restrictions = _Restrictions(instance.home, -1)
        stack.append(restrictions)
        orders = {order.hash for order in self.world.ledger.list_signed(ORDER)}
        if not orders or not instance.honest:
            return
        restrictions.newest_row_id = instance.newest_row_id(1)
        stored = self._list_stored_orders(instance)
        restrictions.stored = _find_effective_halts(self.world, instance, stored)
        restrictions.hidden = self._list_hidden_orders(instance)
        if self._can_read_orders(instance):
            seen = stored | {digest for digest in orders if self._can_see_order(instance, digest)}
            restrictions.visible = _find_effective_halts(self.world, instance, seen) - stored
            if operation == "tick":
                restrictions.announced = self._find_announced_orders(instance, orders - seen)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the peer created a message while it was halted or paused."""
        restrictions = self._stacks[instance][-1]
        # A halted worker still records the result of a task and sends it later.
        if (
            restrictions.newest_row_id >= 0
            and instance.home is restrictions.home
            and operation not in ("work", "command")
        ):
            rows = instance.home.db.read(
                "SELECT id FROM item WHERE is_local = 1 AND row_id > ?", restrictions.newest_row_id
            )
            if rows:
                self._require_permitted(
                    instance, f"created item {rows[0][0][:8]} during a {operation}"
                )
        self._stacks[instance].pop()
        for outer in self._stacks[instance][-1:]:
            # Items sent by a nested process must not be attributed to the outer one.
            if outer.newest_row_id >= 0:
                outer.newest_row_id = instance.newest_row_id(1)
        self._ended_ms[instance] = self.world.now_ms

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        """Fail if the peer processed the item while it was halted or paused."""
        self._require_permitted(instance, f"processed item {item_id[:8]}")

    def on_signed(self, instance: Instance, payload: SignedPayload) -> None:
        """Fail if the peer signed a page while it was halted or paused."""
        if payload.type == PAGE:
            self._require_permitted(instance, f"built a page to {payload.body['audience']}")

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Fail if a halted peer wrote a page, or a paused peer wrote any file of its own."""
        if self._is_restricted(instance) and path != "NETWORK.json":
            if parse_page_path(path) is not None:
                self._require_permitted(instance, f"wrote {path}")
            restrictions = self._stacks[instance][-1]
            for digest in self._filter_still_hidden(instance, restrictions.hidden):
                self.fail(
                    instance.name,
                    f"wrongly wrote {path} while the halt or resume order {digest[:8]} is missing",
                )

    def _is_restricted(self, instance: Instance) -> bool:
        stack = self._stacks.get(instance) or []
        return bool(stack) and stack[-1].newest_row_id >= 0

    def _require_permitted(self, instance: Instance, action: str) -> None:
        """Fail if a halt or a hidden order forbids the action that the peer just performed."""
        if not self._is_restricted(instance):
            return
        restrictions = self._stacks[instance][-1]
        if restrictions.stored or restrictions.visible:
            stored = self._list_stored_orders(instance)
            known = stored | {
                digest for digest in restrictions.visible if self._can_see_order(instance, digest)
            }
            effective = _find_effective_halts(self.world, instance, known)
            for digest in sorted(effective & (restrictions.stored | restrictions.visible)):
                self.fail(instance.name, f"wrongly {action} under halt {digest[:8]}")
        was_hidden = instance.view.interceptors.was_hidden
        announced = {
            digest
            for digest, heartbeat_paths in restrictions.announced.items()
            if not all(map(was_hidden, heartbeat_paths))
        }
        for digest in self._filter_still_hidden(instance, restrictions.hidden | announced):
            self.fail(instance.name, f"wrongly {action} while order {digest[:8]} is missing")

    def _filter_still_hidden(self, instance: Instance, digests: set[str]) -> list[str]:
        return sorted(digests - self._list_stored_orders(instance)) if digests else []

    def _list_stored_orders(self, instance: Instance) -> set[str]:
        """Return every order that this home has ever stored; a verified order stays effective."""
        rows = instance.home.db.read("SELECT hash FROM document WHERE type = ?", ORDER)
        stored = self._ever_stored.setdefault(instance.home, set())
        stored.update(row[0] for row in rows)
        return stored

    def _list_hidden_orders(self, instance: Instance) -> set[str]:
        rows = instance.home.db.read("SELECT hash FROM withheld_document WHERE type = ?", ORDER)
        return {row[0] for row in rows}

    def _can_read_orders(self, instance: Instance) -> bool:
        """Return whether the peer's order cache has expired and its drive is readable."""
        view = instance.view
        cache_expired = (
            self.world.now_ms - self._ended_ms.get(instance, -ORDER_CACHE_MS) >= ORDER_CACHE_MS
        )
        is_mounted = view.peek_file("NETWORK.json") is not None and bool(view.peek_names("charter"))
        return cache_expired and is_mounted

    def _can_see_order(self, instance: Instance, digest: str) -> bool:
        path = f"orders/{digest[:16]}.json"
        view = instance.view
        # Without the marker or the charter listing, a peer never gets as far as reading orders.
        if any(map(view.interceptors.was_hidden, ("NETWORK.json", "charter", path))):
            return False
        if view.peek_file(path) != self.world.ledger.signed[digest]:
            return False
        return path.partition("/")[2] in view.peek_names("orders")

    def _find_announced_orders(
        self, instance: Instance, unseen: Collection[str]
    ) -> dict[str, set[str]]:
        """Map each unseen order to the paths of new, honest heartbeats that announce it."""
        announced: dict[str, set[str]] = {}
        if not unseen:
            return announced
        for name, epoch, seq, _ in instance.neighbours.values():
            other = self.world.instances.get(name)
            if other is None or not other.honest:
                continue
            path = f"peers/{name}/heartbeat.json"
            heartbeat = instance.genuine_heartbeats.get(name)
            if heartbeat is None or heartbeat.epoch != epoch or heartbeat.seq <= seq:
                continue
            if heartbeat.epoch in other.cloned_epochs:
                continue
            document = parse_document(heartbeat.data)
            for head in () if document is None else document.body.get("heads", ()):
                if head["signed"]["hash"] in unseen:
                    announced.setdefault(head["signed"]["hash"], set()).add(path)
        return announced


# Peers can always reach a human and vote (SPEC 13).
ALWAYS_ALLOWED_KINDS = ("escalation", "request", "erasure", "vote")


@record
class _PagedItem:
    """An item, with the policies and denials that its home knew when it was put in a page."""

    id: str
    audience: str
    policies: list[list[dict[str, Any]]]
    denied: bool
    approved: bool


class ApprovalChecker(Checker):
    """Check that items needing a steward's approval are never sent without it or if denied.

    Each item is checked when its author signs the first page that lists it. It needs approval if
    its home requested one, or if the newest stored charter requires one. Simulated charters apply
    to all peers; if two have the same version, both must require approval. A restored home may sign
    a page again that it had signed before.
    """

    name = "approvals"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._paged_before: set[tuple[str, str]] = set()
        self._unchecked: dict[Instance, list[_PagedItem]] = {}

    def on_signed(self, instance: Instance, payload: SignedPayload) -> None:
        """Remember the items that a page sends for the first time, to check their approval."""
        if payload.type != PAGE:
            return
        page = payload.body
        for item_id, digest in zip(list_page_item_ids(page), page["items"], strict=True):
            if (instance.name, item_id) in self._paged_before:
                continue
            self._paged_before.add((instance.name, item_id))
            if instance.honest and self.world.steward.has_required_approval:
                item = self._snapshot_item(instance, item_id, digest, page["audience"])
                self._unchecked.setdefault(instance, []).append(item)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the peer sent an item that was denied or lacks a required approval."""
        # By now the item has been committed or rolled back.
        for item in self._unchecked.pop(instance, ()):
            if instance.home.db.read_one("SELECT 1 FROM item WHERE id = ?", item.id) is None:
                self._paged_before.discard((instance.name, item.id))
            elif item.denied:
                self.fail(
                    instance.name, f"wrongly sent item {item.id[:8]} although a steward denied it"
                )
            elif not item.approved and self._needs_approval(instance, item):
                self.fail(
                    instance.name, f"wrongly sent item {item.id[:8]} without a steward's approval"
                )

    def _snapshot_item(
        self, instance: Instance, item_id: str, digest: str, audience: str
    ) -> _PagedItem:
        address = instance.identity.address
        request = compute_approval_hash(self.world.steward.network, address, audience, digest)
        decisions = {
            decision.hash: decision.body["decision"]
            for decision in self.world.ledger.list_signed(DECISION)
            if (decision.body["subject"], decision.body["scope"]) == (request, address)
        }
        stored = instance.home.db.read("SELECT hash FROM document WHERE type = ?", DECISION)
        denied = any(decisions.get(row[0]) == "deny" for row in stored)
        approved = "approve" in decisions.values()
        return _PagedItem(item_id, audience, self._read_policies(instance), denied, approved)

    def _needs_approval(self, instance: Instance, item: _PagedItem) -> bool:
        # A withdrawn request leaves the decision to the current charters.
        sql = "SELECT 1 FROM approval WHERE id = ? AND state <> 'withdrawn'"
        if instance.home.db.read_one(sql, item.id) is not None:
            return True
        effect = "publish" if item.audience == "all" else "send"
        kind = instance.read_item(item.id)["kind"]
        return bool(item.policies) and all(
            _evaluate_policy(policy, effect, kind) == "approve" for policy in item.policies
        )

    def _read_policies(self, instance: Instance) -> list[list[dict[str, Any]]]:
        """Return the policies of the highest-numbered charters in the peer's home."""
        rows = instance.home.db.read(
            "SELECT data FROM document WHERE type = ?1 AND number ="
            " (SELECT max(number) FROM document WHERE type = ?1)",
            CHARTER,
        )
        charters = [parse_document(row[0]) for row in rows]
        return [charter.body.get("policy", []) for charter in charters if charter is not None]


def _evaluate_policy(policy: list[dict[str, Any]], effect: str, kind: str) -> str:
    """Return the verdict of the first matching rule, or "allowed" if none matches."""
    if kind in ALWAYS_ALLOWED_KINDS:
        return "allowed"
    for rule in policy:
        if rule["effect"] in ("*", effect) and rule.get("kind", "*") in ("*", kind):
            return str(rule["verdict"])
    return "allowed"


MAX_DEPTH = 4  # Items at this depth get no automatic reply (AUTO-4).


class AuthorizationChecker(Checker):
    """Check that only steward documents take effect and automatic items have a valid cause.

    Every steward document that a home stores or treats as hidden must have been signed by the
    steward. Every automatic item must be one of these:

    - A reply to a question that this home processed at a depth below four. It goes
      to that item's author and is one level deeper. An automatic item gets a reply only if it is a
      direct question. Peers with custom handlers may also ask questions, which `TerminationChecker`
      bounds.
    - A broadcast alert from the peer's self-checks that replies to nothing or follows up on its own
      earlier alert.
    - Gossip, which `GossipChecker` verifies.
    """

    name = "authorization"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._seen: dict[Home, int] = {}

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Check that stored steward documents are genuine and automatic items have a cause."""
        if not instance.honest:
            return
        if instance.has_changed(self.name, "document", "withheld_document"):
            self._check_documents(instance)
        if not instance.has_changed(f"{self.name} items", "item"):
            return
        rows = instance.home.db.read(
            "SELECT row_id, id, audience FROM item WHERE is_local = 1 AND auto = 1 AND row_id > ?"
            " ORDER BY row_id",
            self._seen.get(instance.home, 0),
        )
        for row_id, item_id, audience in rows:
            self._seen[instance.home] = row_id
            self._check_automatic_item(instance, item_id, audience)

    def _check_documents(self, instance: Instance) -> None:
        signed = self.world.ledger.signed
        for digest, data in instance.home.db.read("SELECT hash, data FROM document"):
            document = parse_document(data)
            if document is None or document.hash != digest or digest not in signed:
                label = "a malformed document" if document is None else f"a {document.type}"
                self.fail(
                    instance.name, f"wrongly accepted {label} ({digest[:8]}) that no steward signed"
                )
        for (digest,) in instance.home.db.read("SELECT hash FROM withheld_document"):
            if digest not in signed:
                self.fail(
                    instance.name,
                    f"is wrongly waiting for the missing document {digest[:8]}, which no steward "
                    "signed",
                )

    def _check_automatic_item(self, instance: Instance, item_id: str, audience: str) -> None:
        """Fail unless an automatic item has one of the permitted causes."""
        item = instance.read_item(item_id)
        if any(extension.checks_items(item["kind"]) for extension in list_workloads()):
            return
        if self.world.linked and audience == "all" and is_gossip_item(instance, item):
            return
        if self.world.linked and audience != "all" and item["kind"] == "relay":
            return  # CrossClusterMailChecker covers these.
        if self._is_self_check_alert(instance, item, audience):
            return
        if defect := self._find_reply_defect(instance, item, audience):
            self.fail(instance.name, f"wrongly sent {item['kind']} {item_id[:8]}, which {defect}")

    def _find_reply_defect(self, instance: Instance, item: dict[str, Any], audience: str) -> str:
        row = instance.home.db.read_one(
            "SELECT kind, auto, state, author, depth, audience FROM item WHERE id = ?"
            " AND is_local = 0",
            item.get("re") or "",
        )
        if row is None:
            return "does not reply to any received item"
        kind, auto, state, author, depth, to = row
        answerable_kinds = ("question", "answer") if instance.has_custom_handlers else ("question",)
        # An answer to another cluster is broadcast, because nothing else can reach the asker.
        if auto and (kind not in answerable_kinds or (to == "all" and kind != "answer")):
            return "risks a loop by replying to an automatic item"
        if instance.has_custom_handlers:
            return ""
        if (kind, state) != ("question", "processed"):
            return f"replies to a {kind} in state {state}"
        if not item.get("auto") or item.get("depth") != depth + 1 or depth >= MAX_DEPTH:
            return f"has depth {item.get('depth')} after depth {depth}"
        return "" if audience == author else f"goes to {audience} instead of {author}"

    def _is_self_check_alert(self, instance: Instance, item: dict[str, Any], audience: str) -> bool:
        if (item["kind"], audience, item.get("depth", 0)) != ("alert", "all", 0):
            return False
        row = instance.home.db.read_one(
            "SELECT auto, kind FROM item WHERE id = ? AND is_local = 1", item.get("re") or ""
        )
        return bool(instance.checks) and (item.get("re") is None or row == (1, "alert"))


def is_gossip_item(instance: Instance, item: dict[str, Any]) -> bool:
    """Return whether an item forwards data between clusters or replies to a forwarded item."""
    if item["kind"] == "research" and item["body"]["step"] in ("searched", "partial"):
        question = instance.home.nodes.get(item["re"])
        is_reply = question is not None and item.get("depth") == question.item.head.depth + 1
        return is_reply and bool(instance.remote_identities)
    if item["kind"] in ("relay", "erasure"):
        return bool(instance.remote_identities)
    query = "SELECT 1 FROM forwarded_item WHERE id = ?"
    return instance.home.db.read_one(query, item.get("re") or "") is not None
