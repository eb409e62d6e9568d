"""A Qt window that shows temperatures, and says goodbye on SIGTERM; see `docs/recipes.md`.

python examples/qt_display.py
"""

import signal
import sys

from PySide6.QtCore import QTimer
from PySide6.QtWidgets import QApplication, QLabel

import covey.blocking as covey

newest = {}


def store(reading):
    newest[reading.topic] = "no value" if reading.deleted else f"{reading.value} °C"


def refresh():
    if readings := newest.copy():
        label.setText("\n".join(f"{topic}: {text}" for topic, text in readings.items()))


if __name__ == "__main__":
    app = QApplication(sys.argv)
    label = QLabel("Waiting for a sensor")
    label.show()
    timer = QTimer()
    timer.timeout.connect(refresh)
    timer.start(50)
    signal.signal(signal.SIGTERM, lambda *_: app.exit(143))
    signal.signal(signal.SIGINT, lambda *_: app.exit(130))

    with covey.Node("display") as node:
        node.last_words("display/status", "offline", always=True)
        node.publish("display/status", "online", keep=True)
        node.subscribe("temp/", latest=True).on_message(store)
        status = app.exec()
    sys.exit(status)
