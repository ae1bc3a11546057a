"""A dataclass decorator that is cheap to apply, to keep start-up fast.

To callers, type checkers, pydantic and the `dataclasses` functions, `@record` behaves like
`@dataclass(frozen=True, slots=True)`. That decorator compiles seven methods per class, which takes
1.5 ms, and a short command defines about a hundred classes but uses ten. Records instead share one
set of generic methods. A class with many instances gets a generated `__init__`, which is three
times faster than the shared one.

    @record(kw_only=True)       keyword-only arguments, so defaults may be in any position
    @record(frozen=False)       mutable and unhashable

`__post_init__`, `InitVar` and `order` are not supported. Modules that define records need `from
__future__ import annotations`.

`NamedTuple` likewise replaces that of `typing`, which compiles the annotation of every field. It
gives the same classes in half the time, except that they cannot be generic.
"""

from __future__ import annotations

from collections import namedtuple
from collections.abc import Callable
from copy import copy
from dataclasses import MISSING, Field, FrozenInstanceError, field, make_dataclass
from operator import attrgetter
from typing import TYPE_CHECKING, Any, dataclass_transform, overload

_GENERATE_INIT_THRESHOLD = 100  # After this many instances, generating `__init__` pays off.


class _NamedTupleType(type):
    """Turns a class statement into a call of `collections.namedtuple`."""

    def __new__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> Any:
        fields = list(namespace["__annotations__"])
        defaults = {each: namespace.pop(each) for each in fields if each in namespace}
        if len(bases) > 1 or list(defaults) != fields[len(fields) - len(defaults) :]:
            raise TypeError(f"{name} must have no other base, and its defaults must come last")
        make_class: Any = namedtuple
        tuple_class = make_class(name, fields, defaults=defaults.values())
        for attribute, value in namespace.items():
            setattr(tuple_class, attribute, value)
        return tuple_class


if TYPE_CHECKING:
    from typing import NamedTuple as NamedTuple  # noqa: PLC0414 - The alias exports it.
else:
    NamedTuple = type.__new__(_NamedTupleType, "NamedTuple", (), {})


class _RecordInfo:
    """The field metadata of a record class, precomputed for the shared methods."""

    __slots__ = (
        "comparison_key",
        "declared",
        "defaults",
        "factories",
        "hints",
        "instance_count",
        "names",
        "repr_fields",
        "setters",
    )

    def __init__(self, hints: dict[str, str], declared: dict[str, Any], cls: type[Any]) -> None:
        self.instance_count = 0
        self.hints = hints
        self.names = tuple(hints)
        self.declared = declared  # Maps a field name to its default or its `field(...)`.
        self.setters = [(name, getattr(cls, name).__set__) for name in hints]
        fields = {
            name: definition
            for name, definition in declared.items()
            if isinstance(definition, Field)
        }
        all_defaults = declared | {name: definition.default for name, definition in fields.items()}
        self.defaults = {
            name: value for name, value in all_defaults.items() if value is not MISSING
        }
        all_factories = {name: definition.default_factory for name, definition in fields.items()}
        self.factories = {
            name: factory for name, factory in all_factories.items() if factory is not MISSING
        }
        compared = [name for name in hints if name not in fields or fields[name].compare]
        self.comparison_key = attrgetter(*compared) if compared else type
        self.repr_fields = [name for name in hints if name not in fields or fields[name].repr]


@overload
def record[T](cls: type[T], /) -> type[T]: ...
@overload
def record[T](*, kw_only: bool = False, frozen: bool = True) -> Callable[[type[T]], type[T]]: ...
@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def record(cls: type[Any] | None = None, /, *, kw_only: bool = False, frozen: bool = True) -> Any:
    """Turn a class into a slotted dataclass without the start-up cost of `@dataclass`.

    Args:
        cls: The class, if the decorator is used without parentheses.
        kw_only: Whether the constructor takes only keyword arguments.
        frozen: Whether instances are immutable and hashable.
    """
    if cls is None:
        return lambda declared: _build_record_class(declared, kw_only, frozen)
    return _build_record_class(cls, kw_only, frozen)


def _build_record_class(cls: type[Any], kw_only: bool, frozen: bool) -> Any:
    """Create the class again, because slots must be declared when a class is created."""
    own_hints = {
        name: hint
        for name, hint in cls.__annotations__.items()
        if not str(hint).startswith(("ClassVar", "typing.ClassVar"))
    }
    namespace = dict(cls.__dict__)
    declared = {name: namespace.pop(name) for name in own_hints if name in namespace}
    for name in ("__dict__", "__weakref__"):
        namespace.pop(name, None)
    base: _RecordInfo | None = getattr(cls, "__record__", None)
    hints, declared = (
        (base.hints | own_hints, base.declared | declared) if base else (own_hints, declared)
    )
    namespace = _SHARED_METHODS | (_FROZEN_METHODS if frozen else _MUTABLE_METHODS) | namespace
    namespace |= {"__slots__": tuple(own_hints), "__match_args__": () if kw_only else tuple(hints)}
    metaclass: Any = type(cls)
    record_class = metaclass(cls.__name__, cls.__bases__, namespace)
    record_class.__qualname__ = cls.__qualname__
    record_class.__record__ = _RecordInfo(hints, declared, record_class)
    return record_class


def declared_defaults(record_or_class: Any) -> dict[str, Any]:
    """Return the default value or `field(...)` definition of each record field that has one."""
    info: _RecordInfo = record_or_class.__record__
    return info.declared


def field_names(record_or_class: Any) -> tuple[str, ...]:
    """Return a record's field names in order; raise TypeError if it is not a record."""
    info: _RecordInfo | None = getattr(record_or_class, "__record__", None)
    if info is None:
        raise TypeError(f"{type(record_or_class).__name__} is not a record")
    return info.names


def replace[T](instance: T, /, **changes: Any) -> T:
    """Return a copy of a record with some fields changed, like a faster `dataclasses.replace`."""
    info: _RecordInfo = instance.__record__  # type: ignore[attr-defined]
    return type(instance)(**({name: getattr(instance, name) for name in info.hints} | changes))


def project[T](cls: type[T], source: Any, /, **changes: Any) -> T:
    """Build a record from the fields that its class has in common with another record.

    Args:
        cls: The class to build. Its other fields get their defaults.
        source: The record to copy from. Its other fields are dropped.
        **changes: Values that take precedence over those of `source`.
    """
    common = set(field_names(cls)).intersection(field_names(source))
    return cls(**({name: getattr(source, name) for name in common} | changes))


def _shared_init(self: Any, /, *args: Any, **kwargs: Any) -> None:
    info: _RecordInfo = self.__record__
    info.instance_count += 1
    if info.instance_count == _GENERATE_INIT_THRESHOLD and info.hints:
        _generate_init(type(self), info)
    if args:
        if not kwargs and len(args) == len(self.__match_args__):
            for (_, setter), value in zip(info.setters, args, strict=True):
                setter(self, value)
            return
        kwargs = _bind_arguments(self, args, kwargs)
    values = info.defaults | kwargs
    for name, factory in info.factories.items():
        if name not in values:
            values[name] = factory()
    if values.keys() != info.hints.keys():
        mismatch = min(values.keys() ^ info.hints.keys())
        raise TypeError(f"{type(self).__name__}: argument {mismatch!r} is missing or unknown")
    for name, setter in info.setters:
        setter(self, values[name])


def _generate_init(cls: type[Any], info: _RecordInfo) -> None:
    """Replace the shared `__init__` with the one that `@dataclass` would generate."""
    frozen = cls.__setattr__ is _reject_mutation
    cls.__init__ = _make_equivalent_dataclass(
        info, init=True, frozen=frozen, kw_only=not cls.__match_args__
    ).__init__


def _make_equivalent_dataclass(info: _RecordInfo, **options: Any) -> Any:
    """Build a real dataclass with the same fields as a record."""
    fields = []
    for name, hint in info.hints.items():
        default = info.declared.get(name, MISSING)
        # Copy each `Field`, because `make_dataclass` modifies it.
        fields.append((name, hint, copy(default) if isinstance(default, Field) else default))
    return make_dataclass("_", fields, repr=False, eq=False, **options)


def _bind_arguments(self: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    names = self.__match_args__[: len(args)]
    if len(args) > len(names) or not kwargs.keys().isdisjoint(names):
        raise TypeError(f"{type(self).__name__}: too many arguments, or a duplicate argument")
    return dict(zip(names, args, strict=True)) | kwargs


def _shared_repr(self: Any) -> str:
    fields = ", ".join(f"{name}={getattr(self, name)!r}" for name in self.__record__.repr_fields)
    return f"{type(self).__qualname__}({fields})"


def _shared_eq(self: Any, other: Any) -> Any:
    if type(other) is not type(self):
        return NotImplemented
    key = self.__record__.comparison_key
    return key(self) == key(other)


def _shared_hash(self: Any) -> int:
    return hash(self.__record__.comparison_key(self))


def _reject_mutation(self: Any, name: str, value: object = None) -> None:
    raise FrozenInstanceError(f"cannot change field {name} of the frozen {type(self).__name__}")


def _shared_reduce(self: Any) -> tuple[Any, ...]:
    """Support `copy` and `pickle`, which by default would assign to frozen fields."""
    return _rebuild_record, (
        type(self),
        {name: getattr(self, name) for name in self.__record__.hints},
    )


def _rebuild_record[T](cls: type[T], values: dict[str, Any]) -> T:
    return cls(**values)


class _LazyDataclassFields:
    """A descriptor that builds `__dataclass_fields__` when `dataclasses` or pydantic needs it."""

    def __get__(self, instance: object, cls: Any) -> Any:
        equivalent = _make_equivalent_dataclass(cls.__record__, init=False, kw_only=True)
        cls.__dataclass_fields__ = equivalent.__dataclass_fields__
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
