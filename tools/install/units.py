"""Writes and starts systemd's units, and recognizes the files that `covey install` has written."""

import os
import re
import subprocess
from datetime import datetime
from pathlib import Path
from typing import Final

from covey.errors import CoveyError
from covey.security.key_file import write_key_file
from covey.system.entries import make_folders
from covey.system.shell import shell_command
from covey.tools.catalog.domain import DNS_PORT

AGENT: Final = Path("/etc/systemd/system/covey-agent.service")
JOB: Final = AGENT.with_name("covey-daily.service")
TIMER: Final = AGENT.with_name("covey-daily.timer")
CONFIG: Final = Path("/etc/covey/agent.toml")
HTTP_PORT: Final = 8670
_MARK: Final = "# Written by `covey install`, which replaces this file. Put your changes into a drop-in.\n"
"""Installed machines have this line, so another wording would make their files foreign."""


def unit_text(unit: Path, **settings: str) -> str:
    """Fill in the template of a unit. The settings are escaped for double quotes, as in systemd.syntax(7)."""
    escaped = {
        name: re.sub(r'["\\\x00-\x1f]', lambda match: f"\\x{ord(match[0]):02x}", text).replace("%", "%%")
        for name, text in settings.items()
    }
    template = Path(__file__).with_name(unit.name).read_text()
    return template.format(config=CONFIG, dns_port=DNS_PORT, http_port=HTTP_PORT, **escaped)


def is_ours(path: Path) -> bool:
    """Whether `covey install` has written this file."""
    return path.is_file() and path.read_bytes().startswith(_MARK.encode())


def write_marked(path: Path, text: str) -> None:
    """Write a file atomically. One that has this text keeps its time, so that its service is not restarted."""
    if not path.exists() or path.read_bytes() != (_MARK + text).encode():
        make_folders(str(path.parent), 0o755)
        write_key_file(path, _MARK + text, secret=False, overwrite=is_ours(path))


def run(*words: str, advice: str = "correct that") -> str:
    """Run a command, and return its output. Raises CoveyError if it fails."""
    environment = os.environ | {"TZ": "UTC"}  # systemctl shows times in the local zone.
    done = subprocess.run(words, stdout=subprocess.PIPE, text=True, env=environment, check=False)
    if done.returncode:
        raise CoveyError(f"`{shell_command(*words)}` failed; {advice}, and run `covey install` again")
    return done.stdout


def restart_if_outdated(unit: str, *inputs: Path) -> None:
    """Start a unit, or restart it if one of the files has changed since it became active."""
    state = run("systemctl", "show", "--property=ActiveState,ActiveEnterTimestamp", unit)
    since = re.search(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", state)
    started = datetime.fromisoformat(f"{since[0]}Z").timestamp() if since else 0
    has_changed = any(int(path.stat().st_ctime) > started for path in inputs)
    if has_changed or "ActiveState=active" not in state:
        run("systemctl", "restart", unit, advice=f"correct what `sudo journalctl -eu {unit}` shows")
