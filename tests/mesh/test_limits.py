"""A node refuses values that its peers would reject, with an error that names the limit."""

from collections.abc import Callable
from typing import Any

import pytest

from covey.errors import OptionError
from covey.mesh import Node


@pytest.mark.parametrize(
    ("headers", "limit"),
    [({str(number): "" for number in range(241)}, "240"), ({"large": "x" * (1 << 19)}, "524288")],
)
async def test_headers_that_peers_would_reject_are_refused(headers: dict[str, str], limit: str) -> None:
    with pytest.raises(OptionError, match=limit):
        Node("a", headers=headers)


async def test_the_mesh_name_length_is_limited() -> None:
    with pytest.raises(OptionError, match="4096"):
        Node("a", mesh="m" * 4097)


@pytest.mark.integration
async def test_a_node_with_the_maximum_groups_and_headers_is_discovered(enter: Callable[..., Any]) -> None:
    headers = {f"{number:0255}": "x" * 1900 for number in range(240)}
    a = await enter("a", headers=headers)
    groups = [f"{number:0255}" for number in range(1024)]
    for group in groups:
        await a.join(group)
    await a.join(groups[0])  # is in it
    with pytest.raises(OptionError, match="1024"):
        await a.join("one more")
    b = await enter("b")
    await b.wait_for_peers(1, timeout=60)
    await b.whisper("a", b"hello")
    (peer,) = b.peers()
    assert headers.items() <= peer.headers.items()
    assert peer.groups == set(groups)
    await a.leave(groups[0])
    await a.join("one more")
