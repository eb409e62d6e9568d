"""The registry of fuzz targets and their seed inputs."""

import inspect
import random
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

__all__ = [
    "GROWTHS",
    "TARGETS",
    "Growth",
    "Target",
    "decoder",
    "documented",
    "grows",
    "mutated",
    "pieces",
    "target",
]

TARGETS: dict[str, Target] = {}
GROWTHS: list[Growth] = []


@dataclass(frozen=True)
class Target:
    """Code that parses untrusted bytes.

    Attributes:
        check: raises an exception if an invariant is violated.
        seeds: valid inputs to mutate.
    """

    name: str
    check: Callable[[bytes], object]
    seeds: tuple[bytes, ...]


@dataclass(frozen=True)
class Growth:
    """Inputs of any size that could be expensive to read.

    Attributes:
        read: the decoder.
        make: returns an input of about this many bytes.
        raises: whether the decoder may refuse it.
    """

    name: str
    read: Callable[[Any], object]
    make: Callable[[int], Any]


def target(*seeds: bytes) -> Callable[[Callable[[bytes], object]], Callable[[bytes], object]]:
    """Register a function that checks one input."""

    def register(check: Callable[[bytes], object]) -> Callable[[bytes], object]:
        name = check.__name__
        assert name not in TARGETS, f"two targets named {name}"
        TARGETS[name] = Target(name, check, seeds)
        return check

    return register


def decoder(
    name: str,
    read: Callable[[Any], Any],
    *seeds: bytes,
    write: Callable[[Any], Any] | None = None,
    exact: bool = False,
    text: bool = False,
    documentation: Callable[..., Any] | None = None,
) -> None:
    """Register a decoder: it may raise only documented exceptions, and its result must survive a round trip.

    Args:
        name: the target's name.
        read: the decoder.
        seeds: valid encodings.
        write: the encoder.
        exact: whether each value has one encoding only.
        text: whether the decoder takes text.
        documentation: the function that documents the exceptions, if `read` is only a wrapper.
    """
    allowed = documented(documentation or read)

    def check(data: bytes) -> None:
        given = data.decode("utf-8", "surrogateescape") if text else data
        try:
            value = read(given)
        except allowed:
            return
        if write is None or value is None:
            return
        again = write(value)
        assert read(again) == value, f"{value!r} is written as {again!r}, which is read differently"
        assert not exact or again == given, f"{given!r} is another encoding of {again!r}"

    check.__name__ = name
    target(*seeds)(check)


def grows(name: str, read: Callable[[Any], object], make: Callable[[int], Any]) -> None:
    """Register scalable inputs whose decoding must take linear time."""
    GROWTHS.append(Growth(name, read, make))


def documented(function: Callable[..., Any]) -> tuple[type[Exception], ...]:
    """Return the exceptions that a function's docstring lists under `Raises`."""
    text = inspect.getdoc(inspect.unwrap(function)) or ""
    names = re.findall(r"^ +([\w, ]+): ", text.partition("Raises:\n")[2], re.MULTILINE)
    names += re.findall(r"\bRaises\s+(\w+)(?::|\s+if)\s", text)
    return tuple(_exceptions()[name] for name in ", ".join(names).split(", ") if name)


def _exceptions() -> dict[str, type[Exception]]:
    """Return the exceptions of Python and covey by name."""
    found: dict[str, type[Exception]] = {}
    waiting: list[type[Exception]] = [Exception]
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        if kind.__module__ == "builtins" or kind.__module__.startswith("covey."):
            found[kind.__name__] = kind
    return found


def pieces(data: bytes, rng: random.Random) -> Iterator[bytes]:
    """Yield the bytes in chunks, as a connection might deliver them."""
    most = rng.choice((1, 3, 20, 300))
    at = 0
    while at < len(data):
        size = rng.randint(1, most)
        yield data[at : at + size]
        at += size


_TOKENS = (
    b"", b"\0", b"\xff", b"\xff" * 4, b"\x7f\xff\xff\xff", b"\x80" + bytes(7), b"0", b"-1", b"9" * 25, b"\xd9\xa3",
    b"..", b"::", b"%", b"*", b"[", b"]", b";", b"@", b"/", b"\n", b"\r\n", b'"', b"\\", b" ", b"\x1b[2J", b"\xc3",
)  # fmt: skip


def mutated(seeds: tuple[bytes, ...], rng: random.Random) -> bytes:
    """Return a slightly mutated seed."""
    data = bytearray(rng.choice(seeds))
    for _ in range(rng.choice((1, 1, 1, 2, 3, 8))):
        at = rng.randrange(len(data) + 1)
        end = min(len(data), at + rng.choice((1, 1, 2, 4, 8, 50)))
        match rng.randrange(7):
            case 0 if at < len(data):
                data[at] ^= 1 << rng.randrange(8)
            case 1 if at < len(data):
                data[at] = rng.choice((0, 1, 127, 128, 254, 255, rng.randrange(256)))
            case 2:
                del data[at:end]
            case 3:
                data[at:at] = data[at:end]
            case 4:
                data[at:end] = rng.choice(_TOKENS)
            case 5:
                data[at:at] = rng.choice(_TOKENS)
            case _:
                other = rng.choice(seeds)
                data[at:] = other[rng.randrange(len(other) + 1) :]
    return bytes(data)
