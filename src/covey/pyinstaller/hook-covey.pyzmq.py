"""PyInstaller hook for programs that use pyzmq with covey's backend."""

from covey.pyinstaller import modules_in

hiddenimports = modules_in("covey.pyzmq")
