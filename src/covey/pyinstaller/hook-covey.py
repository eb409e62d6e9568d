"""What every program with covey may load: all but the commands, the MQTT broker and the pyzmq backend."""

from covey.pyinstaller import modules_in

hiddenimports = modules_in("covey", without=("covey.mqtt", "covey.pyinstaller", "covey.pyzmq", "covey.tools"))
