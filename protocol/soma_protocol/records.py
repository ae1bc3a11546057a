"""Records: dataclasses that cost next to nothing to define.

`@record` makes what `@dataclass(frozen=True, slots=True)` makes, for whoever uses it: people, type
checkers, pydantic, and the functions of `dataclasses`. But that one writes and compiles seven
functions for each class, 1.5 ms of work, and a short command defines a hundred classes to make
objects of ten. Records share one set of methods, which ask a class what its fields are. A class
of which many objects are made gets an `__init__` of its own, a third of the time of the shared one.

    @record(kw_only=True)       arguments by name alone, so that defaults may stand anywhere
    @record(frozen=False)       for what changes; it has no hash

Not here: `__post_init__`, `InitVar`, `order`. Modules need `from __future__ import annotations`.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from dataclasses import MISSING, Field, FrozenInstanceError, field, make_dataclass
from operator import attrgetter
from typing import Any, TypeVar, dataclass_transform, overload

T = TypeVar("T")


_GENERATE_INIT_THRESHOLD = 100  # objects of a class; from then on writing an `__init__` for it pays


class _RecordInfo:
    """What a class says of itself, in the forms in which the shared methods want it."""

    __slots__ = (
        "comparison_key",
        "declared",
        "defaults",
        "factories",
        "hints",
        "instance_count",
        "names",
        "setters",
        "repr_fields",
    )

    def __init__(self, hints: dict[str, str], declared: dict[str, Any], cls: type[Any]) -> None:
        self.instance_count = 0
        self.hints = hints
        self.names = tuple(hints)
        self.declared = declared  # field → its default, or the `field(...)` that says more
        self.setters = [(name, getattr(cls, name).__set__) for name in hints]
        more = {name: said for name, said in declared.items() if isinstance(said, Field)}
        plain = declared | {name: said.default for name, said in more.items()}
        self.defaults = {name: value for name, value in plain.items() if value is not MISSING}
        made = {name: said.default_factory for name, said in more.items()}
        self.factories = {name: make for name, make in made.items() if make is not MISSING}
        compared = [name for name in hints if name not in more or more[name].compare]
        self.comparison_key = attrgetter(*compared) if compared else type
        self.repr_fields = [name for name in hints if name not in more or more[name].repr]


@overload
def record(cls: type[T], /) -> type[T]: ...
@overload
def record(*, kw_only: bool = False, frozen: bool = True) -> Callable[[type[T]], type[T]]: ...
@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def record(cls: type[Any] | None = None, /, *, kw_only: bool = False, frozen: bool = True) -> Any:
    """The class, with slots for the fields it declares and the methods of a dataclass."""
    if cls is None:
        return lambda declared: _build_record_class(declared, kw_only, frozen)
    return _build_record_class(cls, kw_only, frozen)


def _build_record_class(cls: type[Any], kw_only: bool, frozen: bool) -> Any:
    """The class once more: what slots it has must be known when a class is made."""
    hints: dict[str, str] = cls.__annotations__
    own = {name: hint for name, hint in hints.items() if not hint.startswith("ClassVar")}
    members = dict(cls.__dict__)
    declared = {name: members.pop(name) for name in own if name in members}
    for name in ("__dict__", "__weakref__"):
        members.pop(name, None)
    base: _RecordInfo | None = getattr(cls, "__record__", None)
    hints, declared = (base.hints | own, base.declared | declared) if base else (own, declared)
    members = _SHARED_METHODS | (_FROZEN_METHODS if frozen else _MUTABLE_METHODS) | members
    members |= {"__slots__": tuple(own), "__match_args__": () if kw_only else tuple(hints)}
    meta: Any = type(cls)
    made = meta(cls.__name__, cls.__bases__, members)
    made.__qualname__ = cls.__qualname__
    made.__record__ = _RecordInfo(hints, declared, made)
    return made


def declared_defaults(record_or_class: Any) -> dict[str, Any]:
    """Those fields of a record that have a default: that, or the `field(...)` which says more."""
    plan: _RecordInfo = record_or_class.__record__
    return plan.declared


def field_names(record_or_class: Any) -> tuple[str, ...]:
    """The fields of a record, or of a class of records, in their order; TypeError for others."""
    plan: _RecordInfo | None = getattr(record_or_class, "__record__", None)
    if plan is None:
        raise TypeError(f"{type(record_or_class).__name__} is no record")
    return plan.names


def replace(instance: T, /, **changes: Any) -> T:
    """The same record with other values, as `dataclasses.replace`, which asks a class for more."""
    plan: _RecordInfo = instance.__record__  # type: ignore[attr-defined]
    return type(instance)(**({name: getattr(instance, name) for name in plan.hints} | changes))


def _shared_init(self: Any, /, *args: Any, **kwargs: Any) -> None:
    plan: _RecordInfo = self.__record__
    plan.instance_count += 1
    if plan.instance_count == _GENERATE_INIT_THRESHOLD and plan.hints:
        _generate_init(type(self), plan)
    if args:
        if not kwargs and len(args) == len(self.__match_args__):
            for (_, put), value in zip(plan.setters, args, strict=True):
                put(self, value)
            return
        kwargs = _bind_arguments(self, args, kwargs)
    values = plan.defaults | kwargs
    for name, make in plan.factories.items():
        if name not in values:
            values[name] = make()
    if values.keys() != plan.hints.keys():
        odd = min(values.keys() ^ plan.hints.keys())
        raise TypeError(f"{type(self).__name__}: {odd!r} is missing, or unknown")
    for name, put in plan.setters:
        put(self, values[name])


def _generate_init(cls: type[Any], info: _RecordInfo) -> None:
    """Give a class the `__init__` that `@dataclass` would have written for it at once."""
    frozen = cls.__setattr__ is _reject_mutation
    cls.__init__ = _make_equivalent_dataclass(
        info, init=True, frozen=frozen, kw_only=not cls.__match_args__
    ).__init__


def _make_equivalent_dataclass(info: _RecordInfo, **options: Any) -> Any:
    """A dataclass with the fields of a record."""
    said = []
    for name, hint in info.hints.items():
        more = info.declared.get(name, MISSING)
        # Making a dataclass writes into its fields, for example whether they go by name alone.
        said.append((name, hint, copy(more) if isinstance(more, Field) else more))
    return make_dataclass("_", said, repr=False, eq=False, **options)


def _bind_arguments(self: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    names = self.__match_args__[: len(args)]
    if len(args) > len(names) or not kwargs.keys().isdisjoint(names):
        raise TypeError(f"{type(self).__name__}: too many arguments, or one of them twice")
    return dict(zip(names, args, strict=True)) | kwargs


def _shared_repr(self: Any) -> str:
    said = ", ".join(f"{name}={getattr(self, name)!r}" for name in self.__record__.shown)
    return f"{type(self).__qualname__}({said})"


def _shared_eq(self: Any, other: Any) -> Any:
    if type(other) is not type(self):
        return NotImplemented
    compared = self.__record__.comparison_key
    return compared(self) == compared(other)


def _shared_hash(self: Any) -> int:
    return hash(self.__record__.comparison_key(self))


def _reject_mutation(self: Any, name: str, value: object = None) -> None:
    raise FrozenInstanceError(f"{type(self).__name__} cannot be changed: {name}")


def _shared_reduce(self: Any) -> tuple[Any, ...]:
    """For `copy` and `pickle`, which would set fields one by one."""
    return _rebuild_record, (
        type(self),
        {name: getattr(self, name) for name in self.__record__.hints},
    )


def _rebuild_record(cls: type[T], values: dict[str, Any]) -> T:
    return cls(**values)


class _LazyDataclassFields:
    """What `dataclasses` and pydantic ask a class for: made when somebody asks."""

    def __get__(self, instance: object, cls: Any) -> Any:
        twin = _make_equivalent_dataclass(cls.__record__, init=False, kw_only=True)
        cls.__dataclass_fields__ = twin.__dataclass_fields__
        return cls.__dataclass_fields__


_SHARED_METHODS: dict[str, Any] = {
    "__init__": _shared_init,
    "__repr__": _shared_repr,
    "__eq__": _shared_eq,
    "__reduce__": _shared_reduce,
    "__dataclass_fields__": _LazyDataclassFields(),
}
_FROZEN_METHODS = {
    "__hash__": _shared_hash,
    "__setattr__": _reject_mutation,
    "__delattr__": _reject_mutation,
}
_MUTABLE_METHODS = {"__hash__": None}
