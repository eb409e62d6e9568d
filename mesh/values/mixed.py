"""Reads the types that neither pydantic nor msgspec can read alone.

msgspec would build a pydantic dataclass without validating it, and pydantic cannot build a `Struct` or a `bytearray`.
Neither has a hook there, but both accept finished instances. So a message is split down to the places where the type
passes from one library to the other, and each part is built once, by the library that owns it.
"""

from collections.abc import Callable, Hashable, Iterable
from itertools import chain, repeat
from typing import Any

import msgspec
from msgspec import Raw, inspect

from covey.errors import InvalidValue

from .arrays import is_ndarray
from .kinds import is_pydantic_dataclass, msgspec_class, walk
from .models import field_aliases, pydantic_fields

_ANY = inspect.AnyType()
_RECORDS = (inspect.StructType, inspect.DataclassType, inspect.TypedDictType)
_SEQUENCES = (inspect.CollectionType, inspect.TupleType, inspect.NamedTupleType)


class _EncodedKey(bytes):
    """A key that is itself a map or an array, and so may not be hashable once it is decoded."""


class _HashableDict(dict[Any, Any]):
    """The fields of a dataclass that is a key."""

    __hash__ = object.__hash__  # type: ignore[assignment]


def _keep_key(_kind: type, key: Any) -> Any:
    return _EncodedKey(msgspec.msgpack.encode(key)) if isinstance(key, (dict, list, tuple)) else key


_split_msgpack = msgspec.msgpack.Decoder(dict[Hashable, Raw] | list[Raw], dec_hook=_keep_key).decode
_split_json = msgspec.json.Decoder(dict[str, Raw] | list[Raw]).decode


class MixedReader:
    """Decodes a message to plain values, except for the parts that the other library has to build.

    Args:
        info: the type of the whole value.
        decode: decodes a part of a message to a type.
        for_pydantic: whether pydantic finishes the value, and not msgspec.
        is_json: whether messages are JSON, and not MessagePack.
    """

    def __init__(
        self, info: inspect.Type, decode: Callable[[Any, Any], Any], *, for_pydantic: bool, is_json: bool
    ) -> None:
        self._info = info
        self._decode = decode
        self._for_pydantic = for_pydantic
        self._split = _split_json if is_json else _split_msgpack
        self._arrays = _array_annotations(info)
        """The annotations of array fields. This reader checks them, because pydantic ignores the element type of an
        `NDArray[numpy.uint8]`."""
        self._mixed = {id(part) for part in walk(info) if any(map(self._is_special, walk(part)))}
        """The parts of the type that cannot be decoded to plain values in one call."""
        self._fields = {id(part): _field_types(part) for part in walk(info) if isinstance(part, _RECORDS)}

    def read(self, data: bytes) -> Any:
        """Return the value in `data`, ready for pydantic's validator or `msgspec.convert`."""
        return self._read(self._info, data)

    def _is_special(self, info: inspect.Type) -> bool:
        if isinstance(info, inspect.DictType):
            return any(isinstance(part, _RECORDS) for part in walk(info.key_type))
        return self._class_to_build(info) is not None

    def _class_to_build(self, info: Any) -> Any:
        """Return the class of a part that must be finished in advance, or None if a plain value will do."""
        # `Raw` and `Ext` have no plain form, so they are always built here.
        if isinstance(info, (inspect.RawType, inspect.ExtType)):
            return msgspec_class(info)
        if not self._for_pydantic:
            return info.cls if is_pydantic_dataclass(info) else None
        return self._arrays.get(id(info)) or msgspec_class(info)

    def _read(self, info: inspect.Type, data: bytes | Raw) -> Any:
        if id(info) not in self._mixed:
            return self._decode(data, Any)
        if isinstance(info, inspect.Metadata):
            return self._read(info.type, data)
        if (kind := self._class_to_build(info)) is not None:
            return self._build(kind, data)

        try:
            parts = self._split(data)
        except msgspec.ValidationError:  # The value is a scalar, neither a map nor an array.
            parts = None
        if isinstance(info, inspect.UnionType):
            return self._read(self._choose(info, parts), data)
        # Leave the value plain, and let the library that finishes it accept or reject it.
        if parts is None or not self._fits(info, parts):
            return self._decode(data, Any)
        if isinstance(parts, list):
            item_types = chain(_item_types(info), repeat(_ANY))
            return list(map(self._read, item_types, parts, strict=False))
        if isinstance(info, inspect.DictType):
            keys = [self._read_key(info.key_type, key) for key in parts]
            values = [self._read(info.value_type, part) for part in parts.values()]
            return dict(zip(keys, values, strict=True))
        fields = self._fields[id(info)]
        return {key: self._read(fields.get(key, _ANY), part) for key, part in parts.items()}

    def _build(self, kind: Any, data: bytes | Raw) -> Any:
        try:
            return self._decode(data, kind)
        except InvalidValue:
            if not self._for_pydantic:
                raise
            plain = self._decode(data, Any)
            # pydantic would accept an array with the wrong element type, so fail here.
            if is_ndarray(type(plain)):
                raise
        # Pass the plain value on, because the field may have a validator that reads another form. If it has none,
        # pydantic rejects the value.
        return plain

    def _read_key(self, info: inspect.Type, key: Any) -> Any:
        return _hashable(self._read(info, key)) if isinstance(key, _EncodedKey) else key

    def _choose(self, union: inspect.UnionType, parts: Any) -> inspect.Type:
        """Return the alternative for a value. msgspec allows only one of each shape, apart from tagged structs."""
        for alternative in union.types:
            info = alternative.type if isinstance(alternative, inspect.Metadata) else alternative
            if id(info) in self._mixed and self._fits(info, parts):
                return info
        return _ANY

    def _fits(self, info: inspect.Type, parts: Any) -> bool:
        """Return whether a type has the shape of a value that was split into `parts`, which is None for a scalar."""
        if isinstance(info, inspect.StructType):
            if not isinstance(parts, list if info.array_like else dict):
                return False
            # A struct that is encoded as an array has its tag in the first item.
            tag = parts.get(info.tag_field) if isinstance(parts, dict) else next(iter(parts), None)
            return info.tag is None or tag is None or self._decode(tag, Any) == info.tag
        if isinstance(info, (inspect.DictType, *_RECORDS)):
            return isinstance(parts, dict)
        if isinstance(info, _SEQUENCES):
            return isinstance(parts, list)
        return parts is None or isinstance(info, inspect.CustomType)


def _array_annotations(info: inspect.Type) -> dict[int, Any]:
    """Return the annotations of the array fields of pydantic dataclasses, by the IDs of their types."""
    annotations = {}
    for record in filter(is_pydantic_dataclass, walk(info)):
        declared = pydantic_fields(record.cls) or {}
        for field in record.fields:
            alternatives = getattr(field.type, "types", [field.type])
            is_array = any(is_ndarray(getattr(part, "cls", object)) for part in alternatives)
            if is_array and field.name in declared:
                annotations[id(field.type)] = declared[field.name].annotation
    return annotations


def _item_types(info: Any) -> Iterable[inspect.Type]:
    """Return the types of the items of a type that is encoded as an array."""
    if isinstance(info, inspect.CollectionType):
        return repeat(info.item_type)
    if isinstance(info, inspect.TupleType):
        return info.item_types
    types = [field.type for field in info.fields]
    has_tag = isinstance(info, inspect.StructType) and info.tag is not None
    return [_ANY, *types] if has_tag else types


def _field_types(info: Any) -> dict[Any, inspect.Type]:
    """Return the types of the fields of a type that is encoded as a map, by their keys."""
    types = {field.encode_name: field.type for field in info.fields}
    return types | {alias: types.get(name, _ANY) for alias, name in field_aliases(info.cls).items()}


def _hashable(key: Any) -> Any:
    if isinstance(key, list):
        return tuple(map(_hashable, key))
    return _HashableDict(key) if isinstance(key, dict) else key
