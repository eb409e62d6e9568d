"""Counting test beacons."""

from uuid import UUID

from covey.tools.doctor.beacon_listener import BeaconListener


async def test_a_long_running_listener_tracks_the_newest_uuids():
    listener = BeaconListener([])
    uuids = [UUID(int=number) for number in range(1100)]
    for uuid in uuids:
        listener.track_uuid(uuid)
    assert list(listener.heard) == uuids[-1024:]
