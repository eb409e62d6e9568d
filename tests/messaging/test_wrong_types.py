"""Invalid messages, topics and endpoints are refused with a clear error, and never coerced."""

from typing import Any

import pytest

from covey.errors import OptionError
from covey.messaging import Pub, Push, Sub, XPub, XSub
from covey.security.plain import PlainServer


@pytest.mark.parametrize("topic", [5, None, ["news"]])
async def test_a_topic_is_text_or_bytes(topic: Any) -> None:
    async with Sub() as sub, XSub() as xsub, Pub() as pub, XPub() as xpub:
        for use in (sub.subscribe, sub.unsubscribe, xsub.subscribe):
            with pytest.raises(TypeError, match="a topic must be str or bytes-like, not"):
                use(topic)
        for wait in (pub.wait_subscribed, xpub.wait_subscribed):
            with pytest.raises(TypeError, match="a topic must be str or bytes-like, not"):
                await wait(topic)


@pytest.mark.parametrize("endpoint", [None, 5555, b"tcp://127.0.0.1:5555"])
async def test_an_endpoint_is_text(endpoint: Any) -> None:
    async with Push() as push:
        for use in (push.bind, push.connect):
            with pytest.raises(TypeError, match="an endpoint must be a str, not"):
                await use(endpoint)


@pytest.mark.parametrize("message", [None, 5, {b"a": b"b"}])
async def test_a_message_is_bytes_or_a_sequence_of_frames(message: Any) -> None:
    async with Push() as push:
        with pytest.raises(TypeError, match="a sequence of frames, not"):
            await push.send_multipart(message)
        with pytest.raises(TypeError, match="a sequence of frames, not"):
            await push.send_many([message])


def test_a_table_of_passwords_is_not_an_authenticator() -> None:
    table: Any = {"user": "password"}
    with pytest.raises(OptionError, match="Passwords"):
        Push(security=PlainServer(table))
