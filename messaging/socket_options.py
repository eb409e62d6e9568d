"""Socket options, with ZeroMQ's names and units."""

import sys
from fnmatch import fnmatchcase
from typing import Unpack

from covey.errors import EndpointError, OptionError
from covey.options import Option, OptionHolder
from covey.security.commands import encode_metadata
from covey.transports.registry import stream_transport
from covey.transports.transport import StreamOptions
from covey.util.redaction import without_password

from .option_types import Options
from .pipe import Limits

UNSUPPORTED_OPTIONS = {
    "hwm": "use `sndhwm` and `rcvhwm`",
    "identity": "use `routing_id`, its newer name",
    "affinity": "there are no I/O threads to choose from",
    "subscribe, unsubscribe": "use the methods `subscribe()` and `unsubscribe()`",
    "rcvmore, events, fd, type, thread_safe": "a whole message is received at once; `await` replaces polling",
    "last_endpoint": "use what `bind()` returns",
    "rcvtimeo, sndtimeo": "pass `timeout=SECONDS` in covey.blocking, or use `async with asyncio.timeout(SECONDS)`",
    "ipv4only": "use `ipv6`, its opposite",
    "tcp_accept_filter": "an authenticator sees the address of every peer",
    "ipc_filter_pid, ipc_filter_uid, ipc_filter_gid": "an authenticator sees `localhost:UID:GID:PID`",
    "router_raw": "use `Stream`",
    "mechanism, plain_*, curve_*": "use `security=` with `PlainServer`, `CurveClient(keys, server_key)` ...",
    "gssapi_*": "Kerberos is not supported",
    "blocky": "use `linger`",
    "only_first_subscribe": "only single-frame messages can be subscriptions",
    "loopback_fastpath, busy_poll": "they only work on particular operating systems",
    "in_batch_size, out_batch_size": "batch sizes adapt automatically",
    "vmci_*, norm_*, wss_*": "these transports are not supported",
    "topics_count": "a read-only attribute of publishers and subscribers",
}
"""Maps unsupported option names, which may contain wildcards, to their replacements."""


class SocketOptions(OptionHolder):
    """Options common to all socket types. Set them before `bind` or `connect`, unless noted."""

    sndhwm = Option(
        1000,
        "Maximum number of messages in each peer's send queue; 0 for no limit.",
        unit="messages",
        number=23,
        low=0,
    )
    rcvhwm = Option(
        1000,
        "Maximum number of messages in each peer's receive queue; 0 for no limit.",
        unit="messages",
        number=24,
        low=0,
    )
    sndhwm_bytes = Option(
        256 << 20,
        "Maximum total size of large messages (16 KiB and up) in each peer's send queue; 0 for no limit.",
        unit="bytes",
        low=0,
    )
    rcvhwm_bytes = Option(
        256 << 20,
        "Maximum total size of each peer's receive queue; 0 for no limit.",
        unit="bytes",
        low=0,
    )
    linger = Option(
        -1,
        "How long close(), disconnect() and unbind() keep sending queued messages; 0 drops them, -1 sends all.",
        unit="ms",
        number=17,
        low=-1,
    )
    immediate = Option(False, "Queue messages only for connected peers.", number=39)
    routing_id = Option(b"", "The name by which a ROUTER addresses this socket.", number=5, high=255)
    maxmsgsize = Option(
        -1,
        "Largest frame to accept; -1 for no limit. A larger one closes the connection; UDP and multicast discard it.",
        unit="bytes",
        number=22,
        low=-1,
    )
    handshake_ivl = Option(
        30_000, "How long a handshake may take; 0 for no limit.", unit="ms", number=66, low=0
    )
    reconnect_ivl = Option(
        100, "Initial reconnect delay; -1 to connect only once.", unit="ms", number=18, low=-1
    )
    reconnect_ivl_max = Option(
        2_000,
        "The reconnect delay doubles up to this; 0 keeps it at reconnect_ivl (libzmq's default).",
        unit="ms",
        number=21,
        low=0,
    )
    heartbeat_ivl = Option(0, "How often a PING is sent; 0 for never.", unit="ms", number=75, low=0)
    heartbeat_timeout = Option(
        -1,
        "Timeout for any traffic after a PING; -1 for heartbeat_ivl, 0 for never. It does not run while messages wait "
        "for a peer whose machine still answers, so behind a backlog a dead peer takes longer to notice, and a "
        "suspended one stays connected. A backlog that fits into the peer's kernel cannot be seen: the connection "
        "is closed, and a libzmq peer may lose those messages. rcvhwm=0 at the peer avoids that.",
        unit="ms",
        number=77,
        low=-1,
    )
    heartbeat_ttl = Option(
        0,
        "Idle time after which the peer closes the connection; 0 for no limit.",
        unit="ms",
        number=76,
        low=0,
        high=6_553_599,
    )
    backlog = Option(
        100, "Maximum number of connections that the OS queues until they are accepted.", number=19, low=1
    )
    sndbuf = Option(-1, "The kernel's send buffer; -1 for its default.", unit="bytes", number=11, low=-1)
    rcvbuf = Option(
        -1,
        "The kernel's receive buffer; -1 for its default, or for 4 MiB with UDP and PGM.",
        unit="bytes",
        number=12,
        low=-1,
    )
    ipv6 = Option(False, "Wildcards and host names include IPv6 addresses.", number=42)
    connect_timeout = Option(
        0, "How long one connection attempt may take; 0 for the system's limit.", unit="ms", number=79, low=0
    )
    tcp_keepalive = Option(-1, "TCP keep-alive: 1 on, 0 off, -1 OS default.", number=34, low=-1, high=1)
    tcp_keepalive_cnt = Option(
        -1, "Unanswered probes that close a connection; -1 for the OS default.", number=35, low=-1
    )
    tcp_keepalive_idle = Option(
        -1, "Idle time before the first probe; -1 for the OS default.", unit="s", number=36, low=-1
    )
    tcp_keepalive_intvl = Option(
        -1, "Time between probes; -1 for the OS default.", unit="s", number=37, low=-1
    )
    tcp_maxrt = Option(
        0, "How long sent data may stay unacknowledged; 0 for the OS default.", unit="ms", number=80, low=0
    )
    tos = Option(0, "Type of service (IPv4) or traffic class (IPv6).", number=57, low=0, high=255)
    bindtodevice = Option(
        "",
        "Name of the only network interface to use; empty for all. tipc:// refuses it.",
        number=92,
        high=15,
    )
    socks_proxy = Option("", "SOCKS5 proxy for tcp connections, as host:port.", number=68)
    socks_username = Option("", "User name for the proxy.", number=99, high=255)
    socks_password = Option("", "Password for the proxy.", number=100, high=255)
    use_fd = Option(-1, "Descriptor of a listening socket for bind() to use.", number=89, low=-1)
    priority = Option(0, "Packet priority (SO_PRIORITY); 0 for the OS default.", number=112, low=0)
    reconnect_stop = Option(
        0,
        "When to stop connecting: 1 refused, 2 handshake failed, 4 refused after disconnect(); values can be added.",
        number=109,
        low=0,
        high=7,
    )
    metadata: Option[dict[str, bytes]] = Option(
        {}, "Additional properties, named X-..., that are sent to every peer.", number=95
    )
    peer_info = Option(
        False, "Keep the sender's properties with each message, for recv_message(); adds some overhead."
    )
    multicast_hops = Option(1, "Maximum number of hops of a multicast packet.", number=25, low=1, high=255)
    multicast_loop = Option(True, "Receivers on the sending host also get multicast packets.", number=96)
    multicast_maxtpdu = Option(1500, "Largest multicast packet.", unit="bytes", number=84, low=68)
    rate = Option(
        10_000,
        "PGM rate limit; -1 to let the slowest receiver set the pace (only covey's report their speed).",
        unit="kbit/s",
        number=8,
        low=-1,
    )
    recovery_ivl = Option(
        10_000, "How long lost multicast data can be requested again.", unit="ms", number=9, low=0
    )
    parity_group = Option(
        0,
        "Size of the groups of packets that PGM repairs with parity packets, a power of two; 0 to resend lost packets.",
        unit="packets",
        low=0,
        high=128,
    )
    parity_packets = Option(
        0, "Parity packets sent after every full group without a request.", unit="packets", low=0, high=127
    )
    join_history = Option(
        False, "PGM: new receivers also get earlier messages; sender and receiver must both set this."
    )
    zap_domain = Option(
        "",
        "Domain sent to the authenticator. A CURVE server with a domain needs a ZAP handler or an authenticator.",
        number=55,
        high=255,
    )
    zap_enforce_domain = Option(
        False,
        "Use a ZAP handler only with a zap_domain, and then refuse every peer while there is no handler.",
        number=93,
    )

    def __init__(self, **options: Unpack[Options]) -> None:
        super().__init__(**options)
        foreign = [name for name in self.metadata if not name.startswith("X-")]
        if foreign:
            raise OptionError("metadata", f"names must begin with X-; got {foreign[0]!r}")
        encode_metadata(self.metadata)  # This raises an error now for values that cannot be sent.

    @classmethod
    def hint_for(cls, name: str) -> str:
        """Return the replacement for an unsupported libzmq option, or else the closest existing option name."""
        for names, reason in UNSUPPORTED_OPTIONS.items():
            if any(fnmatchcase(name.lower(), pattern) for pattern in names.split(", ")):
                return reason
        return super().hint_for(name)

    def check_proxy(self) -> None:
        """Check the proxy's address, so that `connect` raises an error for it.

        Raises:
            OptionError: the address is invalid.
        """
        if self.socks_proxy:
            try:
                stream_transport("tcp://*").check(f"tcp://{self.socks_proxy}", for_bind=False)
            except EndpointError as error:
                reason = f"{without_password(self.socks_proxy)!r} is not HOST:PORT: {error.reason}"
                raise OptionError("socks_proxy", reason) from error

    def stream_options(self) -> StreamOptions:
        """Return the options for the operating system's socket."""
        return StreamOptions(
            backlog=self.backlog,
            sndbuf=self.sndbuf,
            rcvbuf=self.rcvbuf,
            ipv6=self.ipv6,
            connect_timeout=self.connect_timeout / 1000,
            tcp_keepalive=self.tcp_keepalive,
            tcp_keepalive_cnt=self.tcp_keepalive_cnt,
            tcp_keepalive_idle=self.tcp_keepalive_idle,
            tcp_keepalive_intvl=self.tcp_keepalive_intvl,
            tcp_maxrt=self.tcp_maxrt,
            tos=self.tos,
            bindtodevice=self.bindtodevice,
            socks_proxy=self.socks_proxy,
            socks_username=self.socks_username,
            socks_password=self.socks_password,
            use_fd=self.use_fd,
            priority=self.priority,
            maxmsgsize=self.maxmsgsize,
            multicast_hops=self.multicast_hops,
            multicast_loop=self.multicast_loop,
            multicast_maxtpdu=self.multicast_maxtpdu,
            rate=self.rate,
            recovery_ivl=self.recovery_ivl,
            parity_group=self.parity_group,
            parity_packets=self.parity_packets,
            join_history=self.join_history,
            is_lossless=self._is_lossless,
        )

    def _is_lossless(self) -> bool:
        """Return whether a publisher drops nothing, because its queues make it wait or have no limit."""
        given = self.option_values
        if given.get("conflate"):
            return False
        has_limit = self.sndhwm or given.get("sndhwm_bytes")
        return bool(given.get("xpub_nodrop")) or not has_limit

    @property
    def send_limit(self) -> int:
        """`sndhwm`, with a huge number for no limit."""
        return self.sndhwm or sys.maxsize

    @property
    def receive_limit(self) -> int:
        """`rcvhwm`, with a huge number for no limit."""
        return self.rcvhwm or sys.maxsize

    @property
    def limits(self) -> Limits:
        """The high-water marks of each pipe. Without a message limit, a byte limit applies only if set explicitly."""
        given = self.option_values
        sent = self.sndhwm_bytes if self.sndhwm or "sndhwm_bytes" in given else 0
        received = self.rcvhwm_bytes if self.rcvhwm or "rcvhwm_bytes" in given else 0
        return Limits(self.send_limit, self.receive_limit, sent or sys.maxsize, received or sys.maxsize)
