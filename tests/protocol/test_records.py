"""Records do what dataclasses do; the class that `dataclass` makes is the judge."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Callable
from dataclasses import FrozenInstanceError, asdict, dataclass, field, fields, replace
from typing import Any, ClassVar

import pytest

from soma_protocol.records import field_names, record


@record
class Leaf:
    """Given by place or by name."""

    colour: str
    size: int = 0


@record(kw_only=True)
class Tree:
    """What wire types need, and what others add."""

    kind: ClassVar[str] = "tree"
    tall: bool = False
    name: str
    leaves: list[Leaf] = field(default_factory=list)
    secret: str = field(default="", repr=False, compare=False)

    @property
    def first(self) -> Leaf:
        return self.leaves[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Judge:
    """The same as `Tree`."""

    kind: ClassVar[str] = "tree"
    tall: bool = False
    name: str
    leaves: list[Leaf] = field(default_factory=list)
    secret: str = field(default="", repr=False, compare=False)


@record
class Oak(Tree):
    """What it inherits comes first."""

    rings: int = 1


@record(frozen=False)
class Basket:
    """It changes."""

    apples: int


@record
class Nothing:
    """No field at all."""


GIVEN: list[dict[str, Any]] = [
    {"name": "ash"},
    {"name": "ash", "tall": True},
    {"name": "ash", "leaves": [Leaf("red")], "secret": "x"},
    {"name": "elm", "secret": "y"},
]


@pytest.mark.parametrize("given", GIVEN)
def test_a_record_says_what_a_dataclass_says(given: dict[str, Any]) -> None:
    mine = Tree(**given)
    its = Judge(**given)
    assert repr(mine) == repr(its).replace("Judge", "Tree")
    assert asdict(mine) == asdict(its)
    assert field_names(mine) == field_names(Tree) == tuple(one.name for one in fields(its))
    for other in GIVEN:
        assert (mine == Tree(**other)) == (its == Judge(**other))
        changed = replace(mine, **other)
        assert asdict(changed) == asdict(replace(its, **other))
    other_class: object = its
    assert mine != other_class


def test_what_is_equal_has_one_hash() -> None:
    assert {Leaf("red"), Leaf("red", 0), Leaf(size=0, colour="red")} == {Leaf("red")}
    assert Nothing() == Nothing()
    assert len({Nothing(), Nothing()}) == 1
    with pytest.raises(TypeError):
        hash(Basket(1))


def test_each_gets_a_list_of_its_own() -> None:
    one = Tree(name="ash")
    two = Tree(name="ash")
    one.leaves.append(Leaf("red"))
    assert (one.first, two.leaves) == (Leaf("red"), [])


def test_nothing_can_be_changed_or_added_unless_the_class_says_so() -> None:
    leaf: Any = Leaf("red")
    for name in ("colour", "weight"):
        with pytest.raises(FrozenInstanceError):
            setattr(leaf, name, "green")
    with pytest.raises(FrozenInstanceError):
        del leaf.colour
    basket: Any = Basket(1)
    basket.apples += 1
    assert basket == Basket(2)
    with pytest.raises(AttributeError):
        basket.pears = 1


def test_a_record_can_be_taken_apart_and_copied() -> None:
    match Leaf("red", 3):
        case Leaf(colour, size):
            assert (colour, size) == ("red", 3)
    tree = Tree(name="ash", leaves=[Leaf("red")])
    assert copy.deepcopy(tree) == copy.copy(tree) == pickle.loads(pickle.dumps(tree)) == tree  # noqa: S301 - ours
    assert copy.deepcopy(tree).leaves is not tree.leaves


def test_a_record_can_add_to_another() -> None:
    oak = Oak(name="oak", rings=3)
    assert (oak.name, oak.rings, oak.kind) == ("oak", 3, "tree")
    assert field_names(Oak) == (*field_names(Tree), "rings")
    assert replace(oak, rings=4) == Oak(name="oak", rings=4)


@pytest.mark.parametrize(
    "make",
    [
        lambda made: made(),
        lambda made: made("red", 1, 2),
        lambda made: made("red", colour="red"),
        lambda made: made("red", weight=1),
        lambda made: made(size=1),
    ],
)
def test_what_a_dataclass_does_not_take_no_record_takes(make: Callable[[Any], object]) -> None:
    @dataclass(frozen=True)
    class Judge:
        colour: str
        size: int = 0

    for made in (Leaf, Judge):
        with pytest.raises(TypeError):
            make(made)


def test_only_records_have_field_names() -> None:
    with pytest.raises(TypeError):
        field_names(b"x")


def test_arguments_by_name_alone() -> None:
    by_place: Any = Tree
    with pytest.raises(TypeError):
        by_place("ash")


def test_the_init_written_for_a_class_of_many_objects_answers_as_the_shared_one() -> None:
    """Defaults, factories, mistakes: nothing may change with the hundredth object."""

    @record(kw_only=True)
    class Shrub:
        berries: int = 3
        name: str
        leaves: list[Leaf] = field(default_factory=list)

    @record
    class Empty:
        pass

    made = [Shrub(name="a") for _ in range(200)]
    assert all(shrub == made[0] and shrub.berries == 3 for shrub in made)
    assert len({id(shrub.leaves) for shrub in made}) == len(made)
    assert made[-1] == Shrub(name="a", berries=3, leaves=[]) != Shrub(name="b")
    assert copy.deepcopy(made[-1]) == made[-1]
    wrong: list[dict[str, Any]] = [{}, {"name": "a", "odd": 1}]
    for arguments in wrong:
        with pytest.raises(TypeError):
            Shrub(**arguments)
    assert len({Leaf("green", size) for size in range(200)}) == 200
    assert Leaf("green") == Leaf(colour="green", size=0)
    assert len([Empty() for _ in range(200)]) == 200


def test_what_dataclasses_ask_of_a_class_changes_nothing_for_its_hundredth_object() -> None:
    @record
    class Fruit:
        name: str
        seeds: bytes = field(repr=False)

    assert replace(Fruit("plum", b"1"), name="pear") == Fruit("pear", b"1")
    assert len({Fruit("fig", b"%d" % number) for number in range(200)}) == 200
