"""Checks the arguments of a call against its signature, so that a TypeError names the call and the argument."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from types import NoneType, UnionType
from typing import Any, Literal, TypeVar, Union, cast, get_args, get_origin, get_type_hints

F = TypeVar("F", bound=Callable[..., Any])


class _Omitted:
    def __repr__(self) -> str:
        return "<omitted>"


OMITTED: Any = _Omitted()
"""The default of an argument that narrows a call. A variable that lacks its value cannot be mistaken for it."""

_CONDITION = "use `cas` for a conditional write or delete, or the `if_` methods of an `Item` or a `BatchItem`"
_RANGE = "to work on a range of rows, list them with `query`"
# Advice for an option that belongs to another call.
_ADVICE = {
    **dict.fromkeys(("if_absent", "if_etag", "if_value"), _CONDITION),
    **dict.fromkeys(("gte", "gt", "lte", "lt", "sort_prefix", "limit", "descending"), _RANGE),
    "ttl": "only `put`, `cas`, `atomic` and `touch` take a time to live, and other writes use that of the keyspace",
    "keep_ttl": "only `put`, `cas`, `atomic` and the `add` of a transaction can keep an expiry",
    "key_prefix": "use `scan` or `partition_keys` to read several partition keys",
    "sort": "use `get` for one row, or `query` with `sort_prefix` for several",
}

# The types that an argument accepts besides those in its annotation. `CALL.ARGUMENT` applies to one call.
_TOLERATED: dict[str, type] = {
    **dict.fromkeys(("keyspace", "name", "cursor", "dead_letters", "traceparent", "token_file", "why"), bytes),
    **dict.fromkeys(("page_size", "unless_etag", "wishes", "pull.limit", "Failed.why"), NoneType),
    **dict.fromkeys(("descending", "current_only", "ends", "without_parts"), NoneType),
    **dict.fromkeys(("if_absent", "keys_only", "retry", "discover", "stay_in_region", "owner"), object),
    # This call raises an InvalidError.
    "query.key": NoneType,
}


@dataclass(frozen=True)
class _Type:
    name: str
    """Empty for a type that an error does not need to list."""
    accepts: Callable[[Any], bool]


_SIMPLE: dict[object, _Type] = {
    NoneType: _Type("None", lambda it: it is None),
    # Other libraries have their own numbers.
    int: _Type("int", lambda it: hasattr(it, "__index__")),
    float: _Type("a number of seconds", lambda it: hasattr(it, "__float__")),
    bool: _Type("bool", lambda it: hasattr(it, "__int__") and not isinstance(it, float)),
    bytes: _Type("bytes", lambda it: isinstance(it, bytes | bytearray | memoryview)),
    bytearray: _Type("", lambda it: isinstance(it, bytearray)),
    memoryview: _Type("", lambda it: isinstance(it, memoryview)),
}
_FLOAT = _Type("float", lambda it: isinstance(it, float))


def _type_of(hint: Any) -> _Type:
    if hint in _SIMPLE:
        return _SIMPLE[hint]
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    if origin is Literal:
        # The call checks the value, and lists the valid ones.
        return _Type("str", lambda it: isinstance(it, Hashable))
    if origin in (Union, UnionType):
        # A float is a duration, except among the values of an index.
        choices = [_FLOAT if it is float and Decimal in arguments else _type_of(it) for it in arguments]
        names = " or ".join(dict.fromkeys(it.name for it in choices if it.name))
        return _Type(names, lambda it: any(choice.accepts(it) for choice in choices))
    if origin is tuple:
        parts = [_type_of(it) for it in arguments]

        def is_tuple(value: Any) -> bool:
            is_sequence = isinstance(value, Sequence) and len(value) >= len(parts)
            return is_sequence and all(part.accepts(it) for part, it in zip(parts, value, strict=False))

        return _Type(f"a tuple ({', '.join(it.name for it in parts)})", is_tuple)
    if origin in (Iterable, Sequence):
        item = _type_of(arguments[0])

        def is_iterable(value: Any) -> bool:
            # Checking the items of another iterable could consume them.
            if isinstance(value, list | tuple | set | frozenset):
                return all(map(item.accepts, value))
            return isinstance(value, Iterable) or hasattr(value, "__getitem__")

        return _Type(f"a list of {item.name}", is_iterable)
    return _Type(origin.__name__, lambda it: isinstance(it, origin))


@functools.cache
def _types(annotated: Any) -> dict[str, _Type]:
    hints = get_type_hints(annotated)
    return {name: _type_of(hint) for name, hint in hints.items() if name not in ("return", "options", "_")}


def _describe(value: object) -> str:
    """Names only types, because errors must not contain keys or values."""
    name = "None" if value is None else type(value).__name__
    if isinstance(value, list | tuple | set | frozenset) and value:
        return f"a {name} of {' and '.join(sorted({type(it).__name__ for it in value}))}"
    return name


def check_types(call: str, annotated: Any, given: Mapping[str, object]) -> None:
    """Checks arguments against the annotations of a function or a class."""
    types = _types(annotated)
    for name, value in given.items():
        if name not in types or types[name].accepts(value):
            continue
        if not isinstance(value, (_TOLERATED.get(name, ()), _TOLERATED.get(f"{call}.{name}", ()))):
            raise TypeError(f"{call}(): `{name}` must be {types[name].name}, not {_describe(value)}")


class Signature:
    def __init__(self, method: Callable[..., Any], options: type | None = None) -> None:
        """`options` is the TypedDict of the method's further keyword arguments."""
        is_constructor = method.__name__ == "__init__"
        self.name = method.__qualname__.partition(".")[0] if is_constructor else method.__name__
        self._method, self._options = method, options
        named = [it for it in inspect.signature(method).parameters.values() if it.kind is not it.VAR_KEYWORD][1:]
        self._positional = [it.name for it in named if it.kind is it.POSITIONAL_OR_KEYWORD]
        self._required = [it.name for it in named if it.default is it.empty]
        self.omittable = [it.name for it in named if it.default is OMITTED]
        self._keywords = [*(it.name for it in named), *(options.__annotations__ if options else ())]

    def bind(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Checks the names and the number of the arguments, of which the first is `self`. Returns the others by name."""
        name, positional = self.name, self._positional
        for keyword in kwargs:
            if keyword not in self._keywords:
                advice = f": {_ADVICE[keyword]}" if keyword in _ADVICE else ""
                raise TypeError(f"{name}() got an unexpected keyword argument '{keyword}', and sent nothing{advice}")
        if len(args) - 1 > len(positional):
            others = self._keywords[len(positional) :]
            advice = f": pass the others by name, as in `{others[0]}=...`" if others else ""
            raise TypeError(f"{name}({', '.join(positional)}) got too many positional arguments{advice}")
        given = dict(zip(positional, args[1:], strict=False))
        if twice := next((it for it in kwargs if it in given), None):
            raise TypeError(f"{name}() got two values for `{twice}`")
        given |= kwargs
        if missing := next((it for it in self._required if it not in given), None):
            raise TypeError(f"{name}() is missing the argument `{missing}`")
        return {name: it for name, it in given.items() if it is not OMITTED}

    def check_types(self, given: Mapping[str, object]) -> None:
        check_types(self.name, self._method, given)
        if self._options:
            check_types(self.name, self._options, given)


def checked(method: F) -> F:
    """Checks the arguments of a public method that is not an `operation`."""
    signature = Signature(method)

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        signature.check_types(signature.bind(args, kwargs))
        return method(*args, **kwargs)

    @functools.wraps(method)
    async def call_async(*args: Any, **kwargs: Any) -> Any:
        signature.check_types(signature.bind(args, kwargs))
        return await method(*args, **kwargs)

    return cast(F, call_async if inspect.iscoroutinefunction(method) else call)
