"""Socket options as a `TypedDict`, for editors and type checkers. Only annotations use it."""

from collections.abc import Mapping
from typing import TypedDict

from covey.security.mechanism import Security


class Options(TypedDict, total=False):
    """Every option of every socket type. Creating a socket raises an error for options that its type does not have."""

    backlog: int
    bindtodevice: str
    conflate: bool
    connect_routing_id: bytes | str
    connect_timeout: int
    disconnect_msg: bytes | str
    handshake_ivl: int
    heartbeat_ivl: int
    heartbeat_timeout: int
    heartbeat_ttl: int
    hello_msg: bytes | str
    hiccup_msg: bytes | str
    immediate: bool
    invert_matching: bool
    ipv6: bool
    join_history: bool
    linger: int
    maxmsgsize: int
    metadata: Mapping[str, bytes]
    multicast_hops: int
    multicast_loop: bool
    multicast_maxtpdu: int
    parity_group: int
    parity_packets: int
    peer_info: bool
    priority: int
    probe_router: bool
    rate: int
    rcvbuf: int
    rcvhwm: int
    rcvhwm_bytes: int
    reconnect_ivl: int
    reconnect_ivl_max: int
    reconnect_stop: int
    recovery_ivl: int
    req_correlate: bool
    req_relaxed: bool
    router_handover: bool
    router_mandatory: bool
    router_notify: int
    routing_id: bytes | str
    sndbuf: int
    sndhwm: int
    sndhwm_bytes: int
    socks_password: str
    socks_proxy: str
    socks_username: str
    stream_notify: bool
    tcp_keepalive: int
    tcp_keepalive_cnt: int
    tcp_keepalive_idle: int
    tcp_keepalive_intvl: int
    tcp_maxrt: int
    tos: int
    use_fd: int
    xpub_manual: bool
    xpub_manual_last_value: bool
    xpub_nodrop: bool
    xpub_verbose: bool
    xpub_verboser: bool
    xpub_welcome_msg: bytes | str
    xsub_verbose_unsubscribe: bool
    zap_domain: str
    zap_enforce_domain: bool


class Arguments(Options, total=False):
    """The keyword arguments of the sockets' constructors."""

    security: Security | None
    node: object
