"""The promises of topics and services, written once and run over every API and every path between two nodes.

A test takes the fixture `mesh` and is written for asyncio. `apis.py` makes `covey.blocking` look the same.

To add a path, add it to `PATHS` in `tests/mesh/paths.py`, or override the fixture `path` in `conftest.py`, and let
`Mesh.node` pass the options that select it. Tests create nodes only through `Mesh`.
"""
