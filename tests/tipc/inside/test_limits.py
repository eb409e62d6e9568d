"""The options that limit access or size have their effect on TIPC, or are refused."""

import pytest

from tests.messaging.limits import LIMITED, REFUSED, outcome


@pytest.mark.usefixtures("here")
@pytest.mark.parametrize(
    ("transport", "option", "expected"),
    [
        *[(transport, "bindtodevice", REFUSED) for transport in ("tipc", "tipc-group")],
        *[
            (transport, option, LIMITED)
            for transport in ("tipc", "tipc-group")
            for option in ("maxmsgsize", "rcvhwm", "rcvhwm_bytes")
        ],
        ("tipc", "authenticator", LIMITED),
        ("tipc-group", "authenticator", REFUSED),
    ],
)
async def test_a_limit_has_its_effect_or_is_refused(transport, option, expected):
    assert await outcome(transport, option) == expected
