"""The conversion that pyzmq applies to the numbers that it passes to libzmq."""

_C_INT = range(-(1 << 31), 1 << 31)


def as_c_int(number: float) -> int:
    """Return a number as a C `int`.

    Raises:
        TypeError: it is no number.
        ValueError: it is NaN.
        OverflowError: it is too large.
    """
    if isinstance(number, (str, bytes, bytearray)):
        raise TypeError("an integer is required")
    converted = int(number)
    if converted not in _C_INT:
        raise OverflowError("value too large to convert to int")
    return converted
