"""Checkpoints, from which published messages are counted."""

from __future__ import annotations

from covey.mesh.topics.publishing.checkpoints import Checkpoints
from covey.mesh.topics.publishing.topic import Topic


class Publisher:
    """Counts the messages of topics as `TopicTable` does."""

    def __init__(self) -> None:
        self.checkpoints: Checkpoints[Topic] = Checkpoints()
        self.topics = {name: Topic(name, name.encode()) for name in "abc"}

    def publish(self, names: str) -> None:
        for name in names:
            topic = self.topics[name]
            if topic.mark != self.checkpoints.newest:
                self.checkpoints.note(topic)
            topic.messages += 1

    def since(self, mark: int) -> dict[str, int]:
        return {topic.name: count for topic, count in self.checkpoints.since(mark).items()}


def test_messages_since_each_checkpoint_are_counted_by_topic() -> None:
    publisher = Publisher()
    publisher.publish("aab")
    first = publisher.checkpoints.make(1)
    publisher.publish("abb")
    second = publisher.checkpoints.make(2)
    assert publisher.since(second) == {}
    publisher.publish("cca")
    assert publisher.since(first) == {"a": 2, "b": 2, "c": 2}
    assert publisher.since(second) == {"a": 1, "c": 2}


def test_a_checkpoint_is_reused_until_something_is_published() -> None:
    publisher = Publisher()
    assert publisher.checkpoints.make(1) == publisher.checkpoints.make(2) == 1
    publisher.publish("a")
    assert publisher.checkpoints.make(3) == 3


def test_unused_checkpoints_take_no_memory_and_change_no_count() -> None:
    publisher = Publisher()
    checkpoints = []
    for number in range(1, 100):
        checkpoints.append(publisher.checkpoints.make(number))
        publisher.publish("ab" if number % 2 else "b")
    publisher.checkpoints.keep({checkpoints[10], checkpoints[50]})
    assert publisher.since(checkpoints[10]) == {"a": 45, "b": 89}
    assert publisher.since(checkpoints[50]) == {"a": 25, "b": 49}
    assert len(publisher.checkpoints) == 6  # two topics for each of these, and for the newest
    publisher.checkpoints.keep(())
    publisher.publish("abc")
    assert len(publisher.checkpoints) == 0
