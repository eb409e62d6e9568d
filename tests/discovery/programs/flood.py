"""Floods a LAN with beacons: `flood.py ADDRESS PORT SECONDS RATE SOURCES [HEX...]`, RATE in datagrams a second.

SOURCES is a comma-separated list of this host's addresses, used round-robin.

Forged open beacons of nonexistent nodes (of both versions, some saying goodbye), forged announcements, and mutations of
them and of the datagrams given in hex, for example recorded ones. Prints how many were sent and in what time.

Sending one datagram at a time, neither Python nor the kernel can reach 100,000 per second while the receivers run too.
So the kernel gets fifty of one length per call and splits them on arrival (UDP_SEGMENT). Those whose length was mutated
are sent individually.
"""

import json
import os
import random
import socket
import struct
import sys
import time
import zlib

UDP_SEGMENT = 103
TOGETHER = 50
LIFE = 8
"""How often a packet is sent before its datagrams are regenerated, since sending is faster than generating."""
ODD = 16
"""One datagram in this many has a mutated length."""
ZRE = b"ZRE"


def beacon() -> bytes:
    port = random.choice((0, 1, 49152, 65535)).to_bytes(2, "big")
    if random.random() < 0.5:
        return ZRE + b"\1" + os.urandom(16) + port
    return ZRE + b"\3" + os.urandom(16) + port + os.urandom(32)


def announcement() -> bytes:
    card = b"\xc0\x00\xc0\x01" + (1000).to_bytes(4, "big") + bytes(36) + b"\5forge\5flood" + bytes(4)
    body = b"CVA\1\1\1" + os.urandom(16) + time.time_ns().to_bytes(8, "big") + os.urandom(16) + card
    return body + zlib.crc32(body).to_bytes(4, "big")


def changed(datagram: bytes) -> bytes:
    data = bytearray(datagram)
    for _ in range(random.randrange(1, 5)):
        data[random.randrange(len(data))] = random.randrange(256)
    return bytes(data)


def odd(datagram: bytes) -> bytes:
    if random.random() < 0.5:
        return datagram[: random.randrange(len(datagram) + 1)]
    return datagram + os.urandom(random.randrange(1, 1200))


def line(source: str, to: tuple[str, int]) -> socket.socket:
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 22)
    udp.bind((source, 0))
    udp.connect(to)
    return udp


class Flood:
    def __init__(self, to: tuple[str, int], sources: list[str], recorded: list[bytes]) -> None:
        self.recorded = recorded
        self.lines = [line(source, to) for source in sources]
        self.packets: list[tuple[bytes, int, int]] = []

    def sample(self) -> bytes:
        return random.choice([beacon(), announcement(), *self.recorded[:8]])

    def make(self) -> tuple[bytes, int, int]:
        kind = random.randrange(4)
        if kind == 0:
            length = len(first := self.sample())
            parts = [changed(first) for _ in range(TOGETHER)]
        else:
            make = announcement if kind == 1 else beacon
            length = len(make())
            parts = [
                datagram for datagram in (make() for _ in range(4 * TOGETHER)) if len(datagram) == length
            ][:TOGETHER]
        return b"".join(parts), length, len(parts)

    def send(self, turn: int) -> int:
        if turn % (ODD + 1) == ODD:
            return self.send_odd()
        slot = turn % 256
        if slot >= len(self.packets):
            self.packets.append(self.make())
        elif turn // 256 % LIFE == 0:
            self.packets[slot] = self.make()
        packet, length, count = self.packets[slot]
        cut = (socket.IPPROTO_UDP, UDP_SEGMENT, struct.pack("H", length))
        try:
            self.lines[turn % len(self.lines)].sendmsg([packet], [cut])
        except OSError:
            return 0  # no room in the queue for the moment
        return count

    def send_odd(self) -> int:
        sent = 0
        for _ in range(TOGETHER):
            try:
                self.lines[sent % len(self.lines)].send(odd(self.sample()))
            except OSError:
                continue
            sent += 1
        return sent


def main(address: str, port: str, seconds: str, rate: str, sources: str, *recorded_hex: str) -> None:
    recorded = [bytes.fromhex(text) for text in recorded_hex]
    flood = Flood((address, int(port)), sources.split(","), recorded)
    flood.packets = [flood.make() for _ in range(256)]
    print(json.dumps({"ready": True}), flush=True)
    start = now = time.monotonic()
    sent = turn = 0
    while now - start < float(seconds):
        behind = (now - start) * float(rate) - sent
        if behind < TOGETHER:
            time.sleep((TOGETHER - behind) / float(rate))
        else:
            turn += 1
            sent += flood.send(turn)
        now = time.monotonic()
    spent = os.times()
    print(json.dumps({"sent": sent, "seconds": now - start, "cpu": spent.user + spent.system}), flush=True)


main(*sys.argv[1:])
