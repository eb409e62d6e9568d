"""Random topics and patterns from a small vocabulary, so that they often match."""

from covey.mesh.topics.pattern import TopicPattern

WORDS = ["a", "b", "ab", "aab", "é", ""]


def random_topic(rng):
    return "/".join(rng.choices(WORDS, k=rng.choice([1, 2, 2, 3, 3, 4, 20])))


def random_pattern(rng):
    words = WORDS + ["*", "**", "a*", "*b", "a*b", "*a*b"] * rng.randrange(2)
    return TopicPattern("/".join(rng.choices(words, k=rng.randint(1, 4))), exact=rng.random() < 0.3)
