"""Forwards to `subscribing/traffic.py`. Programs should import `TrafficWatch` from `covey.mesh`."""

from .subscribing.traffic import LinkTraffic, NodeTraffic, ServiceTraffic, TopicTraffic, TrafficWatch

__all__ = ["LinkTraffic", "NodeTraffic", "ServiceTraffic", "TopicTraffic", "TrafficWatch"]
