"""The last words that a publisher gives to a new subscription."""

from types import SimpleNamespace

import pytest

from covey.mesh.topics.pattern import TopicPattern


@pytest.mark.parametrize("evicts", [False, True])
async def test_last_words_are_found_by_the_index_and_keep_their_order(publisher, monkeypatch, evicts):
    if evicts:
        monkeypatch.setattr("covey.mesh.topics.publishing.table._MAX_TOPICS", 10)
    for number in reversed(range(300)):
        publisher.notices.set_will(f"robot/{number // 100}/part{number % 100}", 0, b"%d" % number)
    pattern, compared = TopicPattern("robot/*/part77"), []
    frames = publisher.notices.wills_for(
        SimpleNamespace(is_legacy=False),
        lambda topic: compared.append(topic) or pattern.matches(topic),
        pattern,
    )
    assert [frame[-3:].lstrip(b"\0") for frame in frames] == [b"277", b"177", b"77"]
    assert len(compared) == (300 if evicts else 3)
