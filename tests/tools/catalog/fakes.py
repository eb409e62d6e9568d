"""A catalog whose content a test sets."""

from uuid import UUID

from covey.mesh.catalog.index import InstanceIndex
from covey.mesh.catalog.instance import Instance
from covey.mesh.catalog.machine import Networks


def instance(name, address, port=0, *tags, machine="attic", state="up", more=()):
    return Instance(name, machine, address, port, state, tags, UUID(int=1), (address, *more))


class FakeCatalog:
    address = "10.0.0.99"
    networks = Networks()

    def __init__(self, *instances):
        self.index, self.version = InstanceIndex(), 0
        self.is_settled = self.is_complete = True
        self.set(*instances)

    def warn_of_shared_names(self):
        """The instances of these tests have no namesakes."""

    def set(self, *instances):
        self.index.update(UUID(int=1), instances)
        self.version += 1

    def can_answer(self, *, is_empty):
        return self.is_complete if is_empty else self.is_settled
