"""A dict that cannot be changed. Unlike a `MappingProxyType`, it can be copied and pickled."""

from typing import Any, NoReturn


class ReadOnlyDict[K, V](dict[K, V]):
    """A dict whose methods for changes raise TypeError, so that several snapshots can share it."""

    __slots__ = ()

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise TypeError("this mapping is read only; change a copy, such as dict(mapping)")

    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _refuse

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (dict(self),)
