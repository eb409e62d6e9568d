"""PyInstaller hook for covey: includes all modules except the commands, the MQTT broker and the pyzmq backend."""

from covey.pyinstaller import modules_in

hiddenimports = modules_in("covey", without=("covey.mqtt", "covey.pyinstaller", "covey.pyzmq", "covey.tools"))
