"""Patterns of topics."""

import random
import re

import pytest

from covey.errors import OptionError
from covey.mesh.topics.pattern import PatternIndex, TopicPattern, without_mqtt
from tests.marks import further_seeds_repeat
from tests.mesh.topics.generated import random_pattern, random_topic


@pytest.mark.parametrize(
    ("pattern", "fitting", "others"),
    [
        ("", ["", "a", "a/b"], []),
        ("temp/", ["temp/", "temp/kitchen", "temp/a/b"], ["temp", "wind/temp/"]),
        ("motor/1", ["motor/1", "motor/1/", "motor/1/speed"], ["motor", "motor/10", "motor/10/speed"]),
        ("sensor.*/**", ["sensor.temp", "sensor.temp/max"], ["sensor", "sensors"]),
        ("robot/*/pose", ["robot/7/pose", "robot//pose"], ["robot/pose", "robot/7/8/pose", "robot/7/pose/x"]),
        ("robot/**", ["robot", "robot/7", "robot/7/pose"], ["robots", "a/robot"]),
        ("**/pose", ["pose", "robot/7/pose"], ["pose/x", "xpose"]),
        ("a/**/b", ["a/b", "a/x/b", "a/x/y/b", "a/b/b"], ["ab", "a/x", "b"]),
        ("cam*", ["cam", "cam1"], ["cam/1", "webcam1"]),
    ],
)
def test_levels_and_prefixes(pattern: str, fitting: list[str], others: list[str]) -> None:
    asked = TopicPattern(pattern)
    assert [topic for topic in (*fitting, *others) if asked.matches(topic.encode())] == fitting
    assert all(topic.encode().startswith(asked.prefix) for topic in fitting)


def test_matching_agrees_with_the_definition() -> None:
    def matches(pattern: list[str], topic: list[str]) -> bool:
        if not pattern or not topic:
            return pattern == topic or (not topic and all(level == "**" for level in pattern))
        if pattern[0] == "**":
            return matches(pattern[1:], topic) or matches(pattern, topic[1:])
        level = ".*".join(map(re.escape, pattern[0].split("*")))
        return re.fullmatch(level, topic[0]) is not None and matches(pattern[1:], topic[1:])

    rng = random.Random(7)
    for _ in range(5000):
        pattern = [
            rng.choice(["a", "b", "*", "**", "a*", "*b", "a*b", ""]) for _ in range(rng.randint(1, 5))
        ] + ["*"]
        topic = [rng.choice(["a", "b", "ab", "aab", ""]) for _ in range(rng.randint(1, 6))]
        asked = TopicPattern("/".join(pattern))
        assert asked.matches("/".join(topic).encode()) == matches(pattern, topic), (pattern, topic)


@pytest.mark.parametrize("pattern", ["a**/b", "**a", "*" * 3, "*/" + "x" * 5000, "x" * 70_000])
def test_invalid_patterns_are_refused(pattern: str) -> None:
    with pytest.raises(OptionError, match="pattern"):
        TopicPattern(pattern)


@pytest.mark.parametrize(
    ("pattern", "meant"),
    [
        ("home/#", "home/**"),
        ("home/+/temp", "home/*/temp"),
        ("#", "**"),
        ("+/+", "*/*"),
        ("c++/a#", "c++/a#"),
        ("robot/*/pose", "robot/*/pose"),
        ("temp/", "temp/"),
        ("", ""),
    ],
)
def test_patterns_of_mqtt_are_recognised(pattern: str, meant: str) -> None:
    assert without_mqtt(pattern) == meant


@pytest.mark.parametrize(
    ("pattern", "fitting"),
    [("motor/1", ["motor/1"]), ("motor/", []), ("motor/*", ["motor/1", "motor/10"]), ("", [""])],
)
def test_exact_removes_only_the_implicit_prefix(pattern, fitting):
    asked = TopicPattern(pattern, exact=True)
    assert [
        topic for topic in ("", "motor/1", "motor/10", "motor/1/x") if asked.matches(topic.encode())
    ] == fitting


@pytest.mark.parametrize("seed", further_seeds_repeat(range(5)))
def test_the_index_agrees_with_comparing_every_pattern(seed):
    rng, index, patterns = random.Random(seed), PatternIndex(), {}
    for _ in range(1500):
        owner = rng.randrange(60)
        if rng.random() < 0.3:
            index.remove(owner)
            patterns.pop(owner, None)
        else:
            patterns[owner] = random_pattern(rng)
            index.add(owner, patterns[owner])
        topic = random_topic(rng).encode()
        assert sorted(index.find(topic)) == sorted(key for key in patterns if patterns[key].matches(topic))


@pytest.mark.parametrize("form", ["robot/*/signal{}", "robot/*/*l{}", "**/sig*al{}"])
def test_patterns_with_a_common_prefix_are_not_all_compared(form, monkeypatch):
    index = PatternIndex.of(TopicPattern(form.format(number)) for number in range(1000))
    compared, matches = [], TopicPattern.matches
    monkeypatch.setattr(
        TopicPattern, "matches", lambda self, topic: compared.append(self) or matches(self, topic)
    )
    assert [*index.find(b"robot/7/signal70")] == [70]
    assert len(compared) <= 3


def test_patterns_that_share_each_single_level_are_not_all_compared(monkeypatch):
    index = PatternIndex.of(TopicPattern(f"site/*/line{n // 32}/sensor{n % 32}") for n in range(1000))
    compared, matches = [], TopicPattern.matches
    monkeypatch.setattr(
        TopicPattern, "matches", lambda self, topic: compared.append(self) or matches(self, topic)
    )
    assert [*index.find(b"site/7/line2/sensor6")] == [70]
    assert len(compared) <= 3


@pytest.mark.parametrize("pattern", ["sensor.", "site/cam_", "robot-", "urn:"])
def test_a_partial_level_is_refused_with_the_right_spelling(pattern):
    with pytest.raises(OptionError, match=re.escape(f"'{pattern}*/**'")):
        TopicPattern(pattern)
    assert TopicPattern(pattern, exact=True).matches(pattern.encode())


def test_a_pattern_has_the_same_meaning_and_size_at_the_publisher():
    rng = random.Random(3)
    for _ in range(2000):
        pattern, topic = random_pattern(rng), random_topic(rng).encode()
        received = TopicPattern.from_wire(pattern.wire_text, exact=pattern.is_exact)
        assert (received.matches(topic), received.size) == (pattern.matches(topic), pattern.size)


@pytest.mark.parametrize("prefix", ["motor/1", "sensor.", "x" * 5000])
def test_a_plain_pattern_on_the_wire_is_a_prefix_of_bytes(prefix):
    assert TopicPattern.from_wire(prefix, exact=False).matches(f"{prefix}0".encode())
