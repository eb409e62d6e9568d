"""The index of a publisher's topics."""

import random

import pytest

from covey.mesh.topics.log.topic import Topic
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.topic_index import TopicIndex
from tests.marks import further_seeds_repeat
from tests.mesh.topics.generated import random_pattern, random_topic


@pytest.mark.parametrize("seed", further_seeds_repeat(range(3)))
def test_the_index_agrees_with_comparing_every_topic(seed):
    rng, topics = random.Random(seed), {}
    index = TopicIndex(topics)
    for _ in range(600):
        name = random_topic(rng) + "x" * rng.choice([0] * 9 + [60_000])
        if name not in topics:
            topics[name] = Topic(name, name.encode(), 0)
            index.add(topics[name])
        if rng.random() < 0.4:
            index.remove(topics.pop(rng.choice([*topics])))
        pattern = random_pattern(rng)
        expected = sorted(topic.encoded for topic in topics.values() if pattern.matches(topic.encoded))
        assert [topic.encoded for topic in index.matching(pattern)] == expected


@pytest.mark.parametrize(
    "pattern", ["robot/*/signal77", "**/signal77", "robot/*/signal77*", "*/7/*", "robot/*/*l77"]
)
def test_only_topics_that_share_a_level_are_compared(pattern, monkeypatch):
    names = [f"robot/{number // 100}/signal{number % 100}" for number in range(10_000)]
    index = TopicIndex({name: Topic(name, name.encode(), 0) for name in names})
    compared, matches = [], TopicPattern.matches
    monkeypatch.setattr(
        TopicPattern, "matches", lambda self, topic: compared.append(topic) or matches(self, topic)
    )
    assert len(index.matching(TopicPattern(pattern))) == len(compared) == 100


def test_only_topics_that_share_all_rare_levels_are_compared(monkeypatch):
    names = [f"site/{n // 400}/line{n % 20}/sensor{n // 20 % 20}" for n in range(2000)]
    index = TopicIndex({name: Topic(name, name.encode(), 0) for name in names})
    compared, matches = [], TopicPattern.matches
    monkeypatch.setattr(
        TopicPattern, "matches", lambda self, topic: compared.append(topic) or matches(self, topic)
    )
    assert len(index.matching(TopicPattern("site/*/line2/sensor6"))) == len(compared) == 5
