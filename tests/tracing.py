"""Traces a call, to measure its work independently of the machine's speed."""

import gc
import sys
from collections.abc import Callable
from typing import Any


def run_traced(trace: Callable[..., Any], function: Callable[..., object], *arguments: object) -> None:
    """Call a function under a trace function. Garbage collection waits, because finalizers would be traced too."""
    before, was_collecting = sys.gettrace(), gc.isenabled()
    gc.disable()
    sys.settrace(trace)
    try:
        function(*arguments)
    finally:
        sys.settrace(before)
        if was_collecting:
            gc.enable()
