"""Records behave like frozen dataclasses, which serve as the reference."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Callable
from dataclasses import FrozenInstanceError, asdict, dataclass, field, fields, replace
from typing import Any, ClassVar, get_type_hints

import pytest

from soma_protocol.records import NamedTuple, field_names, record


@record
class Leaf:
    """A record with positional or keyword fields."""

    colour: str
    size: int = 0


@record(kw_only=True)
class Tree:
    """A keyword-only record with a class variable, a default factory and a hidden field."""

    kind: ClassVar[str] = "tree"
    tall: bool = False
    name: str
    leaves: list[Leaf] = field(default_factory=list)
    secret: str = field(default="", repr=False, compare=False)

    @property
    def first(self) -> Leaf:
        return self.leaves[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Reference:
    """The dataclass equivalent of `Tree`."""

    kind: ClassVar[str] = "tree"
    tall: bool = False
    name: str
    leaves: list[Leaf] = field(default_factory=list)
    secret: str = field(default="", repr=False, compare=False)


@record
class Oak(Tree):
    """A subclass that adds a field after the inherited ones."""

    rings: int = 1


@record(frozen=False)
class Basket:
    """A mutable record."""

    apples: int


@record
class Nothing:
    """A record without fields."""


TREE_ARGUMENTS: list[dict[str, Any]] = [
    {"name": "ash"},
    {"name": "ash", "tall": True},
    {"name": "ash", "leaves": [Leaf("red")], "secret": "x"},
    {"name": "elm", "secret": "y"},
]


@pytest.mark.parametrize("kwargs", TREE_ARGUMENTS)
def test_record_class_matches_dataclass_in_repr_equality_and_replace(
    kwargs: dict[str, Any],
) -> None:
    tree = Tree(**kwargs)
    reference = Reference(**kwargs)
    assert repr(tree) == repr(reference).replace("Reference", "Tree")
    assert asdict(tree) == asdict(reference)
    assert (
        field_names(tree)
        == field_names(Tree)
        == tuple(declared.name for declared in fields(reference))
    )
    for other in TREE_ARGUMENTS:
        assert (tree == Tree(**other)) == (reference == Reference(**other))
        changed = replace(tree, **other)
        assert asdict(changed) == asdict(replace(reference, **other))
    other_class: object = reference
    assert tree != other_class


def test_equal_frozen_records_have_equal_hashes() -> None:
    assert {Leaf("red"), Leaf("red", 0), Leaf(size=0, colour="red")} == {Leaf("red")}
    assert Nothing() == Nothing()
    assert len({Nothing(), Nothing()}) == 1
    with pytest.raises(TypeError):
        hash(Basket(1))


def test_record_field_default_factory_is_called_per_instance() -> None:
    first = Tree(name="ash")
    second = Tree(name="ash")
    first.leaves.append(Leaf("red"))
    assert (first.first, second.leaves) == (Leaf("red"), [])


def test_record_classes_are_immutable_by_default_and_use_python_slots() -> None:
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


def test_record_supports_match_copy_and_pickle() -> None:
    match Leaf("red", 3):
        case Leaf(colour, size):
            assert (colour, size) == ("red", 3)
    tree = Tree(name="ash", leaves=[Leaf("red")])
    assert copy.deepcopy(tree) == copy.copy(tree) == pickle.loads(pickle.dumps(tree)) == tree  # noqa: S301 - ours
    assert copy.deepcopy(tree).leaves is not tree.leaves


def test_record_subclass_adds_its_fields_after_the_inherited_ones() -> None:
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
def test_invalid_record_arguments_raise_type_error_like_dataclass(
    make: Callable[[Any], object],
) -> None:
    @dataclass(frozen=True)
    class Reference:
        colour: str
        size: int = 0

    for cls in (Leaf, Reference):
        with pytest.raises(TypeError):
            make(cls)


def test_listing_field_names_of_a_class_that_is_not_a_record_raises() -> None:
    with pytest.raises(TypeError):
        field_names(b"x")


def test_kw_only_record_rejects_positional_arguments() -> None:
    untyped_tree: Any = Tree
    with pytest.raises(TypeError):
        untyped_tree("ash")


def test_record_constructor_behaves_the_same_after_being_optimized_for_frequent_use() -> None:
    """A class gets a generated `__init__` once it has created many instances."""

    @record(kw_only=True)
    class Shrub:
        berries: int = 3
        name: str
        leaves: list[Leaf] = field(default_factory=list)

    @record
    class Empty:
        pass

    shrubs = [Shrub(name="a") for _ in range(200)]
    assert all(shrub == shrubs[0] and shrub.berries == 3 for shrub in shrubs)
    assert len({id(shrub.leaves) for shrub in shrubs}) == len(shrubs)
    assert shrubs[-1] == Shrub(name="a", berries=3, leaves=[]) != Shrub(name="b")
    assert copy.deepcopy(shrubs[-1]) == shrubs[-1]
    invalid_kwargs: list[dict[str, Any]] = [{}, {"name": "a", "odd": 1}]
    for arguments in invalid_kwargs:
        with pytest.raises(TypeError):
            Shrub(**arguments)
    assert len({Leaf("green", size) for size in range(200)}) == 200
    assert Leaf("green") == Leaf(colour="green", size=0)
    assert len([Empty() for _ in range(200)]) == 200


def test_optimized_record_constructor_works_after_dataclass_introspection() -> None:
    @record
    class Fruit:
        name: str
        seeds: bytes = field(repr=False)

    assert replace(Fruit("plum", b"1"), name="pear") == Fruit("pear", b"1")
    assert len({Fruit("fig", b"%d" % number) for number in range(200)}) == 200


class Branch(NamedTuple):
    """A tuple with a default and a property."""

    leaf: Leaf
    length: int = 2

    @property
    def is_long(self) -> bool:
        return self.length > 2


def test_named_tuple_keeps_its_defaults_members_and_annotations() -> None:
    branch = Branch(Leaf("red"))
    assert copy.deepcopy(branch) == (Leaf("red"), 2)
    assert branch._replace(length=3).is_long
    assert get_type_hints(Branch) == {"leaf": Leaf, "length": int}
    assert Branch.__module__ == __name__
