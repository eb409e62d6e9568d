"""A subscription is an async iterator, so a handler may return one as its stream."""

import pytest

import covey


@pytest.mark.integration
async def test_a_returned_subscription_is_streamed_and_not_awaited(loopback):
    options = {"secret": covey.Secret.generate(), "interface": loopback}
    async with covey.Node("provider", **options) as provider, covey.Node("caller", **options) as caller:
        await provider.publish("door", "open", keep=True)
        async with provider.serve("watch", lambda _call: provider.subscribe("door", own=True)):
            await caller.wait_for_service("watch", timeout=60)
            async with caller.stream("watch") as messages:
                assert (await anext(messages))["topic"] == "door"
