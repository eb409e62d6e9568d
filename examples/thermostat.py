"""A controller that heats only while it has fresh readings. `test_thermostat.py` tests it with a pulled cable.

python examples/thermostat.py
covey pub temperature 15
covey get heater
"""

import covey.blocking as covey

TARGET = 20.0
MAX_AGE = 3.0
"""Seconds for which a reading is trusted."""


def is_cold(readings) -> bool:
    try:
        return readings.next(timeout=MAX_AGE).value < TARGET
    except TimeoutError:
        return False  # Without a sensor, the safe state is off.


def control() -> None:
    with (
        covey.Node("thermostat") as node,
        # Without `max_age`, the readings from an outage would arrive after it, and switch the heater.
        node.subscribe("temperature", type=float, max_age=MAX_AGE) as readings,
    ):
        is_heating = False
        while True:
            should_heat = is_cold(readings)
            if should_heat != is_heating:
                node.publish("heater", "on" if should_heat else "off", keep=True)
                is_heating = should_heat


if __name__ == "__main__":
    control()
