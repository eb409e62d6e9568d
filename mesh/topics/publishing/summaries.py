"""What `Recipients` tells traffic reports about one topic."""

from covey.util.values import Value


class Receivers(Value):
    """The subscribers of a topic.

    Attributes:
        nodes: the UUID of each subscribing node, and the messages that it has missed.
        plain: the number of plain SUB sockets.
        by_multicast: the number of nodes that get the topic by multicast.
        delay: the nanoseconds that messages take to reach the slowest subscription; 0 if they are prompt.
    """

    nodes: tuple[tuple[bytes, int], ...]
    plain: int
    by_multicast: int
    delay: int


class NewestKept(Value):
    """The newest kept value of a topic, and whether that is also its last message."""

    topic: str
    published: int
    encoding: int
    content: bytes
    is_last: bool
