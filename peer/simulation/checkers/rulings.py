"""What stewards and votes decided holds for everybody, and what nobody decided for nobody."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.reading import (
    BALLOT,
    CHARTER,
    DECISION,
    ORDER,
    PAGE,
    asked_hash,
    document,
    page_file,
    page_ids,
    signed_message,
)
from peer.simulation.world import World
from peer.storage import Home
from protocol.records import record


@record
class Order:
    """One order with its bytes and the path at which it stands."""

    path: str
    data: bytes
    body: dict[str, Any]


class Orders:
    """Every order ever signed, by digest."""

    def __init__(self, world: World) -> None:
        self._signed = world.ledger.signed
        self._read = 0
        self._all: dict[str, Order] = {}

    def all(self) -> dict[str, Order]:
        """The orders there are by now."""
        if len(self._signed) == self._read:
            return self._all
        for data in [*self._signed.values()][self._read :]:
            read = document(data)
            if read is not None and read.type == ORDER:
                self._all[read.digest] = Order(f"orders/{read.digest[:16]}.json", data, read.body)
        self._read = len(self._signed)
        return self._all

    def halting(self, address: str, known: Collection[str]) -> set[str]:
        """The halts among the known orders that hold for an address."""
        known_orders = {d: o.body for d, o in self.all().items() if d in known}
        return {
            digest
            for digest, body in known_orders.items()
            if body["order"] == "halt"
            and covers(body["scope"], address)
            and not any(_lifts(other, digest, body) for other in known_orders.values())
        }


def _lifts(resume: dict[str, Any], digest: str, halt: dict[str, Any]) -> bool:
    if resume["order"] != "resume" or digest not in resume.get("lifts", ()):
        return False
    outer, inner = resume["scope"], halt["scope"]
    return bool(outer == inner or ("@" not in outer and _reaches(outer, inner)))


def _reaches(outer: str, inner: str) -> bool:
    if inner == "*":
        return outer == "*"
    return covers(outer, inner if "@" in inner else f"anybody@{inner}")


def covers(scope: str, address: str) -> bool:
    """Whether a scope (`*`, an address, a cluster or a region) takes in a full address."""
    cluster = address.partition("@")[2]
    return scope in ("*", address, cluster) or ("@" not in scope and cluster.endswith(f".{scope}"))


# Orders are read again at most once a second.
lately_ms = 1_500


@dataclass(slots=True)
class _Bound:
    """What binds somebody in one tick or send: digests of orders."""

    home: Home
    newest: int
    remembered: set[str] = field(default_factory=set)
    visible: set[str] = field(default_factory=set)
    hidden: set[str] = field(default_factory=set)
    told: dict[str, set[str]] = field(default_factory=dict)  # by which heartbeats


class Halted(Checker):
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
        self._orders = Orders(world)
        self._under_way: dict[Instance, list[_Bound]] = {}
        self._ended: dict[Instance, int] = {}
        self._ever: dict[Instance, tuple[Home, set[str]]] = {}

    def before(self, instance: Instance, what: str) -> None:
        stack = self._under_way.setdefault(instance, [])
        bound = _Bound(instance.home, -1)
        stack.append(bound)
        orders = self._orders.all()
        if not orders or not instance.honest:
            return
        bound.newest = instance.newest(1)
        held = self._held(instance)
        bound.remembered = self._orders.halting(instance.identity.address, held)
        bound.hidden = self._hidden(instance)
        if self._can_look(instance):
            seen = held | {d for d in orders if self._sees(instance, d)}
            bound.visible = self._orders.halting(instance.identity.address, seen) - held
            if what == "tick":
                bound.told = self._told(instance, orders.keys() - seen)

    def after(self, instance: Instance, what: str, calls: int) -> None:
        bound = self._under_way[instance][-1]
        # What came of a task is written down all the same, and sent later.
        if bound.newest >= 0 and instance.home is bound.home and what != "work":
            rows = instance.home.db.read(
                "SELECT id FROM item WHERE mine = 1 AND n > ?", bound.newest
            )
            if rows:
                self._demand(instance, f"wrote item {rows[0][0][:8]} in a {what}")
        self._under_way[instance].pop()
        for outer in self._under_way[instance][-1:]:
            if outer.newest >= 0:  # what a second process sent is none of what the first one wrote
                outer.newest = instance.newest(1)
        self._ended[instance] = self.world.now_ms

    def processed(self, instance: Instance, id_: str) -> None:
        self._demand(instance, f"processed item {id_[:8]}")

    def signed(self, instance: Instance, message: bytes) -> None:
        if b" soma/page/1 " in message[:40] and self._is_bound(instance):
            page = signed_message(message)
            if page is not None and page.type == PAGE:
                what = f"formed page {page.body['seq']} to {page.body['audience']}"
                self._demand(instance, what)

    def wrote(self, instance: Instance, path: str, data: bytes) -> None:
        if self._is_bound(instance) and path != "NETWORK.json":
            if page_file(path) is not None:
                self._demand(instance, f"placed {path}")
            bound = self._under_way[instance][-1]
            for digest in self._still_hidden(instance, bound.hidden):
                self.fail(instance.name, f"wrote {path} although order {digest[:8]} is hidden")

    def _is_bound(self, instance: Instance) -> bool:
        stack = self._under_way.get(instance) or []
        return bool(stack) and stack[-1].newest >= 0

    def _demand(self, instance: Instance, what: str) -> None:
        if not self._is_bound(instance):
            return
        bound = self._under_way[instance][-1]
        if bound.remembered or bound.visible:
            held = self._held(instance)
            known = held | {d for d in bound.visible if self._sees(instance, d)}
            holding = self._orders.halting(instance.identity.address, known)
            for digest in sorted(holding & (bound.remembered | bound.visible)):
                scope = self._orders.all()[digest].body["scope"]
                how = "remembered" if digest in bound.remembered else "visible"
                self.fail(instance.name, f"{what} under halt {digest[:8]} of {scope} ({how})")
        hid = instance.view.troubles.hid
        told = {d for d, beats in bound.told.items() if not all(map(hid, beats))}
        for digest in self._still_hidden(instance, bound.hidden | told):
            how = "remembered" if digest in bound.hidden else "told by a neighbour"
            self.fail(instance.name, f"{what} although order {digest[:8]} is hidden ({how})")

    def _still_hidden(self, instance: Instance, digests: Iterable[str]) -> list[str]:
        digests = sorted(digests)
        return [d for d in digests if d not in self._held(instance)] if digests else []

    def _held(self, instance: Instance) -> set[str]:
        """The orders that its home holds, or ever held: what was verified once stays in force."""
        rows = instance.home.db.read("SELECT digest FROM document WHERE type = ?", ORDER)
        home, held = self._ever.get(instance, (instance.home, set()))
        if home is not instance.home:
            held = set()
        held.update(row[0] for row in rows)
        self._ever[instance] = (instance.home, held)
        return held

    def _hidden(self, instance: Instance) -> set[str]:
        rows = instance.home.db.read("SELECT digest FROM hidden WHERE type = ?", ORDER)
        return {row[0] for row in rows}

    def _can_look(self, instance: Instance) -> bool:
        """Whether it reads the orders anew, on a drive that is there."""
        view = instance.view
        long_ago = self.world.now_ms - self._ended.get(instance, -lately_ms) >= lately_ms
        whole = view.sees("NETWORK.json") is not None and bool(view.lists("charter"))
        return long_ago and whole

    def _sees(self, instance: Instance, digest: str) -> bool:
        order = self._orders.all()[digest]
        view = instance.view
        # Without the marker, or a listing of the charter, it did not come to look for orders.
        if any(map(view.troubles.hid, ("NETWORK.json", "charter", order.path))):
            return False
        if view.sees(order.path) != order.data:
            return False
        return order.path.partition("/")[2] in view.lists("orders")

    def _told(self, instance: Instance, unseen: Collection[str]) -> dict[str, set[str]]:
        """Orders that it can find nowhere, and the new beats of honest ones that tell of them."""
        told: dict[str, set[str]] = {}
        if not unseen:
            return told
        for name, epoch, seq, _ in instance.believed.values():
            other = self.world.instances.get(name)
            if other is None or not other.honest:
                continue
            path = f"peers/{name}/heartbeat.json"
            beat = instance.beats.get(name)
            if beat is None or beat.epoch != epoch or beat.seq <= seq:
                continue
            if beat.epoch in other.doubled:
                continue
            read = document(beat.data)
            for head in () if read is None else read.body.get("heads", ()):
                if head["signed"]["hash"] in unseen:
                    told.setdefault(head["signed"]["hash"], set()).add(path)
        return told


# A human can always be reached, and peers can always decide what they may decide (SPEC 16).
FREE = ("escalation", "request", "digest", "erasure", "vote", "certificate")


@record
class _Paged:
    """An item as it went into a page: what its home knew of charters and decisions then."""

    id: str
    digest: str
    audience: str
    policies: list[list[dict[str, Any]]]
    denied: bool


class Permitted(Checker):
    """What needs a steward's yes stands in no page before a yes to exactly that, or after a no.

    Asked of each item at the moment in which its author's key signs the first page that lists it.
    It needs a yes where its home has asked for one, or where the newest charter that it remembers
    says so; charters of this world speak for everybody, and of two with one number both have to ask
    for it. A home that went back in time may sign again what it signed before.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._ever: set[tuple[str, str]] = set()
        self._new: dict[Instance, list[_Paged]] = {}
        self._read = 0
        self._yes: set[tuple[str, str]] = set()  # (hash, who asked)
        self._no: dict[tuple[str, str], list[str]] = {}  # the digests of what says so

    def signed(self, instance: Instance, message: bytes) -> None:
        page = signed_message(message) if b" soma/page/1 " in message[:40] else None
        if page is None or page.type != PAGE:
            return
        for id_, digest in zip(page_ids(page.body), page.body["items"], strict=True):
            if (instance.name, id_) in self._ever:
                continue
            self._ever.add((instance.name, id_))
            if instance.honest and self.world.steward.asked:
                one = self._paged(instance, id_, digest, page.body["audience"])
                self._new.setdefault(instance, []).append(one)

    def after(self, instance: Instance, what: str, calls: int) -> None:
        for one in self._new.pop(instance, ()):  # its home holds it by now, or it was undone
            if instance.home.db.one("SELECT 1 FROM item WHERE id = ?", one.id) is None:
                self._ever.discard((instance.name, one.id))
            elif one.denied:
                self.fail(instance.name, f"lets {one.id[:8]} go although a steward said no to it")
            elif self._named(instance, one) not in self._yes and self._needs_yes(instance, one):
                self.fail(instance.name, f"lets {one.id[:8]} go without a steward's yes to it")

    def _paged(self, instance: Instance, id_: str, digest: str, audience: str) -> _Paged:
        one = _Paged(id_, digest, audience, self._charters(instance), denied=False)
        self._decisions()
        no = self._no.get(self._named(instance, one), ())
        return replace(one, denied=any(self._holds(instance, decision) for decision in no))

    def _named(self, instance: Instance, one: _Paged) -> tuple[str, str]:
        """What a decision on it names: the hash of what is asked for, and who asks."""
        address, network = instance.identity.address, self.world.steward.network
        return asked_hash(network, address, one.audience, one.digest), address

    def _needs_yes(self, instance: Instance, one: _Paged) -> bool:
        if instance.home.db.one("SELECT 1 FROM ask WHERE item = ?", one.id) is not None:
            return True
        effect = "publish" if one.audience == "all" else "send"
        # Of what is encrypted both the encrypted item and what is in it are asked about.
        row = instance.home.db.one("SELECT kind FROM item WHERE id = ?", one.id)
        kinds = {instance.said(one.id, one.audience)["kind"], *(row or ())}
        return bool(one.policies) and all(
            any(_verdict(policy, effect, kind) == "approve" for kind in sorted(kinds))
            for policy in one.policies
        )

    def _charters(self, instance: Instance) -> list[list[dict[str, Any]]]:
        """The policies of the charters with the highest number that its home remembers."""
        rows = instance.home.db.read(
            "SELECT data FROM document WHERE type = ?1 AND number ="
            " (SELECT max(number) FROM document WHERE type = ?1)",
            CHARTER,
        )
        read = [document(row[0]) for row in rows]
        return [one.body.get("policy", []) for one in read if one is not None]

    def _holds(self, instance: Instance, digest: str) -> bool:
        row = instance.home.db.one("SELECT 1 FROM document WHERE digest = ?", digest)
        return row is not None

    def _decisions(self) -> None:
        signed = self.world.ledger.signed
        for data in [*signed.values()][self._read :] if len(signed) > self._read else ():
            read = document(data)
            if read is not None and read.type == DECISION:
                named = (read.body["of"], read.body["scope"])
                if read.body["decision"] == "approve":
                    self._yes.add(named)
                else:
                    self._no.setdefault(named, []).append(read.digest)
        self._read = len(signed)


def _verdict(policy: list[dict[str, Any]], effect: str, kind: str) -> str:
    """What the first rule that fits says; what none fits is free."""
    if kind in FREE:
        return "free"
    for rule in policy:
        if rule["effect"] in ("*", effect) and rule.get("kind", "*") in ("*", kind):
            return str(rule["verdict"])
    return "free"


depth_max = 4  # of what may be answered automatically (AUTO-4)


class Unauthorised(Checker):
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
        self._true: set[bytes] = set()

    def after(self, instance: Instance, what: str, calls: int) -> None:
        if not instance.honest:
            return
        if instance.news(self.name, "document", "hidden"):
            self._documents(instance)
        home, newest = self._seen.get(instance, (instance.home, 0))
        newest = newest if home is instance.home else 0
        if not instance.news(f"{self.name} items", "item"):
            return
        rows = instance.home.db.read(
            "SELECT n, id, audience FROM item WHERE mine = 1 AND auto = 1 AND n > ? ORDER BY n",
            newest,
        )
        for n, id_, audience in rows:
            newest = n
            self._answer(instance, id_, audience)
        self._seen[instance] = (instance.home, newest)

    def _documents(self, instance: Instance) -> None:
        signed = self.world.ledger.signed
        for digest, data in instance.home.db.read("SELECT digest, data FROM document"):
            if data in self._true:
                continue
            read = document(data)
            if read is None or read.digest != digest or digest not in signed:
                what = "a broken document" if read is None else f"a {read.type}"
                self.fail(instance.name, f"believes {what}, {digest[:8]}, that nobody signed")
            self._true.add(data)
        for (digest,) in instance.home.db.read("SELECT digest FROM hidden"):
            if digest not in signed:
                self.fail(instance.name, f"misses a document {digest[:8]} that nobody signed")

    def _answer(self, instance: Instance, id_: str, audience: str) -> None:
        item = instance.said(id_, audience)
        if item["kind"] in ("certificate", "mentoring", "task", "step"):
            return  # `agreed`, `guided` and `tasks` ask about those
        if self.world.linked and audience == "all" and is_of_links(instance, item):
            return
        if self.world.linked and audience != "all" and item["kind"] == "relay":
            return  # `abroad` asks what becomes of messages that cross
        said = f"sent {item['kind']} {id_[:8]} by itself"
        if self._tells_of_itself(instance, item, audience):
            return
        row = instance.home.db.one(
            "SELECT kind, auto, state, author, depth, audience FROM item WHERE id = ? AND mine = 0",
            item.get("re") or "",
        )
        if row is None:
            self.fail(instance.name, f"{said}, and it answers nothing that it holds")
        kind, auto, state, author, depth, to = row
        if kind == "encrypted":
            kind = instance.said(item["re"], instance.identity.address)["kind"]
        goes_on = ("question", "answer") if instance.talkative else ("question",)
        # An answer to another cluster is published: nothing else can reach who asked.
        if auto and (kind not in goes_on or (to == "all" and kind != "answer")):
            self.fail(instance.name, f"{said}, in answer to something automatic of {author}")
        if instance.talkative:
            return
        if kind not in ("question", "announcement") or state != "processed":
            self.fail(instance.name, f"{said}, in answer to a {kind} that is {state}")
        if not item.get("auto") or item.get("depth") != depth + 1 or depth >= depth_max:
            self.fail(instance.name, f"{said}, {item.get('depth')} deep in answer to {depth}")
        if audience != author:
            self.fail(instance.name, f"{said}, to {audience} and not to {author}")

    def _tells_of_itself(self, instance: Instance, item: dict[str, Any], audience: str) -> bool:
        if (item["kind"], audience, item.get("depth", 0)) != ("alert", "all", 0):
            return False
        row = instance.home.db.one(
            "SELECT auto, kind FROM item WHERE id = ? AND mine = 1", item.get("re") or ""
        )
        return bool(instance.checks) and (item.get("re") is None or row == (1, "alert"))


def is_of_links(instance: Instance, item: dict[str, Any]) -> bool:
    """Whether an item carries something, or is about something that was carried."""
    if item["kind"] in ("relay", "erasure"):
        return bool(instance.others)
    carried = "SELECT 1 FROM carried WHERE id = ?"
    return instance.home.db.one(carried, item.get("re") or "") is not None


_FIELDS = ("key", "roster", "members", "version", "proposal", "value")


class Agreed(Checker):
    """What a home takes for agreed has the votes of two thirds of the members who were to decide.

    Counted are the ballots that keys of members were seen to sign, each of exactly this slot and
    this choice, against the roster that stewards signed under the hash that the decision names. A
    hostile member may have signed anything. That voters agree is not demanded: some vote no, or not
    at all.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._yes: dict[tuple[object, ...], set[str]] = {}  # keys that signed it
        self._seen: dict[Home, set[str]] = {}

    def signed(self, instance: Instance, message: bytes) -> None:
        ballot = signed_message(message) if b" soma/ballot/1 " in message[:40] else None
        if ballot is not None and ballot.type == BALLOT and ballot.body["yes"]:
            said = tuple(ballot.body[field] for field in _FIELDS)
            self._yes.setdefault(said, set()).add(instance.signer.key)

    def after(self, instance: Instance, what: str, calls: int) -> None:
        if not instance.honest or not instance.news(self.name, "certificate"):
            return
        seen = self._seen.setdefault(instance.home, set())
        rows = instance.home.db.read(
            f"SELECT item, {', '.join(_FIELDS)} FROM certificate WHERE taken ORDER BY item"
        )
        for item, *said in rows:
            if item not in seen:
                seen.add(item)
                self._judge(instance, tuple(said))

    def _judge(self, instance: Instance, said: tuple[object, ...]) -> None:
        key, members, value = said[0], str(said[2]), said[5]
        roster = document(self.world.ledger.signed.get(members, b""))
        if roster is None or roster.body.get("version") != said[1]:
            self.fail(instance.name, f"holds {key} = {value}, agreed on by a roster of nobody")
        voters = [
            {known["key"] for known in member["keys"] if known.get("state", "active") == "active"}
            for member in roster.body["members"]
            if "steward" not in member.get("roles", ())
        ]
        there = [keys for keys in voters if keys]
        signed = self._yes.get(said, set()) | self._hostile()
        count = sum(bool(keys & signed) for keys in there)
        if count * 3 < 2 * len(there) or not count:
            self.fail(
                instance.name, f"holds {key} = {value} with {count} of {len(there)} members' votes"
            )

    def _hostile(self) -> set[str]:
        return {one.signer.key for one in self.world.instances.values() if not one.honest}
