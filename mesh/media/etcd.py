"""The backend that discovers nodes through etcd, including nodes beyond the LAN."""

from collections.abc import Callable, Sequence

from covey.discovery.etcd import EtcdSource, EtcdStore, OpenRecords
from covey.discovery.medium import Announcement, DiscoverySource, SightingSink

from ..config import require_etcd_client
from ..medium import MediaCodecs, Medium


def etcd(
    store: EtcdStore,
    interfaces: Sequence[str],
    sealing: MediaCodecs | None,
    mesh: str,
    *,
    host: str = "",
    replayed: Callable[[str], None] | None = None,
) -> Medium:
    """Return the etcd backend. In a protected mesh, its records are sealed.

    Args:
        interfaces: names or addresses, the first of which is announced; empty for the one that leads to etcd.
        host: name or address at which others reach this node; empty to choose one.
        replayed: called with the etcd endpoint when an old record replaced a newer one there.

    Raises:
        OptionError: aiohttp is not installed.
    """
    require_etcd_client()

    def make(announcement: Announcement, sink: SightingSink) -> DiscoverySource:
        codec = OpenRecords(mesh) if sealing is None else sealing.records()
        return EtcdSource(
            announcement,
            sink,
            store,
            codec=codec,
            new_codec=None if sealing is None else sealing.records,
            interfaces=tuple(interfaces),
            host=host,
            replayed=replayed,
        )

    return make
