"""etcd as a backend, for clusters beyond a LAN: a lease for each node, a watch for changes."""

from .gateway import EtcdStore
from .records import OpenRecords, RecordCodec, SealedRecords
from .source import EtcdSource

__all__ = ["EtcdSource", "EtcdStore", "OpenRecords", "RecordCodec", "SealedRecords"]
