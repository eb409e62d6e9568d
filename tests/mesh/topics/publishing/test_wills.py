"""The last words that a publisher holds."""

import pytest

from covey.errors import MessageTooLarge, OptionError
from covey.mesh.topics.pattern import TopicPattern
from tests.mesh.topics.ends import Publisher


async def test_last_words_are_limited_in_number_and_size() -> None:
    async with Publisher() as publisher:
        for number in range(10_000):
            publisher.set_will(f"t/{number}", 0, b"offline")
        publisher.set_will("t/0", 0, bytes(65_536))
        with pytest.raises(OptionError, match="at most 10000 topics"):
            publisher.set_will("another", 0, b"")
        with pytest.raises(MessageTooLarge, match="at most 65536"):
            publisher.set_will("t/0", 0, bytes(65_537))
        publisher.forget("t/0")
        publisher.set_will("another", 0, b"")


async def test_last_words_are_limited_together() -> None:
    async with Publisher() as publisher:
        for number in range(255):
            publisher.set_will(f"t/{number}", 0, bytes(65_536))
        with pytest.raises(OptionError, match="together can have at most 16 MiB"):
            publisher.set_will("another", 0, bytes(65_536))
        publisher.set_will("t/0", 0, bytes(60_000))
        publisher.set_will("another", 0, b"")


@pytest.mark.parametrize("evicts", [False, True])
async def test_last_words_are_found_by_the_index_and_keep_their_order(publisher, monkeypatch, evicts):
    if evicts:
        monkeypatch.setattr("covey.mesh.topics.log.log._MAX_TOPICS", 10)
    for number in reversed(range(300)):
        publisher.set_will(f"robot/{number // 100}/part{number % 100}", 0, b"%d" % number)
    compared, matches = [], TopicPattern.matches
    monkeypatch.setattr(
        TopicPattern, "matches", lambda self, topic: compared.append(topic) or matches(self, topic)
    )
    wills = publisher.socket.content.wills.changes_for(TopicPattern("robot/*/part77"), 0)
    assert [will.content for will in wills] == [b"277", b"177", b"77"]
    assert len(compared) == (300 if evicts else 3)
