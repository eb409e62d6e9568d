import pytest

from tests.simulation.world.hashes import restore_hashes


@pytest.fixture(scope="module", autouse=True)
def original_hashes_afterwards():
    yield
    restore_hashes()


@pytest.fixture
def own_timeouts_only(monkeypatch):
    """Make all nodes ignore the silence that others announce, as older ones do. One can then drop a patient peer."""
    monkeypatch.setattr("covey.mesh.peers.table.silence_in", lambda _headers: (0.0, 0.0))
