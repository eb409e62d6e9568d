"""Which cursors get a topic, compared with a plain search of their patterns."""

import random

import pytest

from covey.mesh.topics.log.cursor import CursorOwner
from covey.mesh.topics.log.log import Log
from covey.mesh.topics.log.topic import Topic
from covey.mesh.topics.pattern import PatternIndex, TopicPattern

NAMES = ["a", "a/1", "a/2", "b/1", "b/2/x", "c"]
PATTERNS = ["", "a", "a/", "*/1", "b/**", "**/x", "c"]


@pytest.mark.parametrize("seed", range(10))
def test_a_topic_has_the_cursors_that_match_it_and_may_receive_it(seed):
    rng = random.Random(seed)
    log = Log(lambda: 0, Topic)
    owners = [CursorOwner() for _ in range(3)]
    for step in range(200):
        owner = rng.choice(owners)
        number = rng.randrange(3)
        cursor = owner.cursors[number] if number in owner.cursors else log.add_cursor(owner, number)
        match rng.choice(["topic", "follow", "follow", "unfollow", "remove", "permit"]):
            case "topic":
                log.topic(rng.choice(NAMES))
            case "follow":
                log.follow(cursor, TopicPattern(rng.choice(PATTERNS), exact=rng.random() < 0.3))
            case "unfollow" if cursor.patterns:
                log.unfollow(cursor, rng.choice(cursor.patterns))
            case "remove":
                log.remove_cursor(cursor)
            case "permit":
                owner.permits = {name.encode() for name in rng.sample(NAMES, 4)}.__contains__
                log.apply_permissions(owner)
        for topic in log.topics.values():
            expected = [
                cursor
                for owner in owners
                for cursor in owner.cursors.values()
                if owner.may_receive(topic.encoded)
                and any(one.matches(topic.encoded) for one in cursor.patterns)
            ]
            assert sorted(map(id, topic.cursors)) == sorted(map(id, expected)), step


def test_new_permissions_of_one_subscriber_cause_no_search_of_the_others(monkeypatch):
    log = Log(lambda: 0, Topic)
    topic = log.topic("a")
    owner = CursorOwner()
    log.follow(log.add_cursor(owner, 1), TopicPattern("a"))
    monkeypatch.delattr(PatternIndex, "find")
    owner.permits = lambda _topic: False
    log.apply_permissions(owner)
    assert topic.cursors == ()
