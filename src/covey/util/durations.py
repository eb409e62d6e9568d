"""Validates the durations that users pass to the API and to commands.

NaN compares false with everything, so a single one among the deadlines of a node would hide all later ones.
"""

from math import inf, nan

from covey.errors import OptionError


def check_duration(
    name: str,
    seconds: float | None,
    *,
    above: float | None = None,
    at_least: float = -inf,
    at_most: float = inf,
    is_finite: bool = False,
    is_required: bool = False,
    unit: str = "seconds",
) -> None:
    """Raise OptionError unless the argument `name` is a number of seconds within the limits, or None.

    Without a lower limit, a negative number is valid too: the time left until a deadline may have run out.

    Args:
        is_required: whether None is refused.
    """
    if seconds is None and not is_required:
        return
    try:
        number = seconds + 0.0  # type: ignore[operator]  # It has to be added to a clock, which a Decimal cannot be.
    except TypeError, OverflowError:
        number = nan
    is_valid = at_least <= number <= at_most and (above is None or number > above)
    if is_valid and not (is_finite and abs(number) == inf):
        return

    expected = f"a finite number of {unit}" if is_finite else f"a number of {unit}"
    if above is not None:
        expected += f", more than {above:g}"
    if at_least > -inf:
        expected += f", at least {at_least:g}"
    if at_most < inf:
        expected += f", at most {at_most:g}"
    raise OptionError(name, f"must be {expected}; got {seconds!r:.40}")
