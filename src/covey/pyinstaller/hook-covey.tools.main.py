"""PyInstaller hook for the `covey` command: includes its modules and the files of its status page."""

from covey.pyinstaller import PACKAGE, modules_in

_PAGE = "tools/web/page"

module_collection_mode = {"covey.tools.bench.cases": "pyz+py"}
"""The benchmark makes its blocking twin from this module's source."""
hiddenimports = modules_in("covey.tools")
datas = [(str(PACKAGE / _PAGE), f"covey/{_PAGE}")]
