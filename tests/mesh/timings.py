"""Sets timeouts that are not exposed to users."""

from msgspec.structs import replace

from covey.mesh import Node


def with_timings(node: Node, **seconds: float) -> Node:
    """Change fields of the `Timings` of a node that has not entered yet; return the node."""
    node._config = replace(node._config, timings=replace(node._config.timings, **seconds))
    return node


def with_small_mesh(node: Node, size: int) -> Node:
    """Set the size of the mesh above which a node that has not entered yet connects by interest; return the node."""
    node._config = replace(node._config, small_mesh=size)
    return node
