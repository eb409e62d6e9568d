"""`Peer` snapshots and events."""

import copy
import pickle
from dataclasses import asdict
from types import MappingProxyType
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.mesh.events import Shout, Whisper
from covey.mesh.peer import Liveness, Peer
from covey.util.read_only import ReadOnlyDict


def test_snapshots_of_one_node_are_always_equal() -> None:
    early = Peer(UUID(int=1), "a", "tcp://10.0.0.1:1")
    late = replace(early, groups=frozenset({"g"}), liveness=Liveness.GONE, last_seen=5.0)
    assert early == late
    assert len({early, late}) == 1
    assert early != replace(early, uuid=UUID(int=2))


def test_values_are_frozen() -> None:
    peer = Peer(UUID(int=1), "a", "tcp://10.0.0.1:1")
    with pytest.raises(AttributeError):
        peer.name = "b"  # type: ignore[misc]


def test_content_of_several_frames_is_joined() -> None:
    peer = Peer(UUID(int=1), "a", "tcp://10.0.0.1:1")
    assert Whisper(peer, (b"a", b"b")).data == b"ab"
    assert Shout(peer, "g", ()).data == b""


def test_peers_and_events_can_be_copied_pickled_and_converted_to_dicts() -> None:
    peer = Peer(UUID(int=1), "a", "tcp://10.0.0.1:1", ReadOnlyDict({"role": "sensor"}))
    for again in (copy.deepcopy(peer), pickle.loads(pickle.dumps(Whisper(peer, (b"a",)))).peer):
        assert again == peer
        assert again.headers == {"role": "sensor"}
        with pytest.raises(TypeError):
            again.headers["role"] = "pump"
    assert asdict(peer)["headers"] == {"role": "sensor"}


def test_the_pickling_of_other_objects_is_not_changed() -> None:
    with pytest.raises(TypeError):
        pickle.dumps(MappingProxyType({}))
