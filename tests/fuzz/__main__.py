"""Coverage-guided fuzzing of the decoders and protocol cores.

    pip install --group fuzz
    python -m tests.fuzz --minutes 600               all targets, round-robin
    python -m tests.fuzz --minutes 10 certificate    one of them
    python -m tests.fuzz --replay build/fuzz/found/*

Failing inputs are saved in build/fuzz/found, the smallest one for each line of code. Inputs that reached
new code are kept in build/fuzz/corpus, from which the next run continues.
"""

import argparse
import contextlib
import hashlib
import importlib.util
import io
import itertools
import os
import re
import sys
import time
import traceback
from pathlib import Path

from .target import TARGETS, Target

FOLDER = Path("build/fuzz")
_FOUND, _CORPUS, _LOGS = FOLDER / "found", FOLDER / "corpus", FOLDER / "log"
_TURN = 60.0
"""Seconds for each target before the next one runs."""
_MAX_INPUT_SIZE = 4096
_MAX_RUN_SECONDS = 20
"""Seconds that one input may take."""


def _load() -> None:
    """Import all modules that register targets."""
    from . import discovery, documents, mesh, peers, pgm, sealed, users, zmtp  # noqa: F401


def _place(error: BaseException) -> str:
    """Return a key that identifies an error: its type, and the last line executed in covey or the target."""
    frames = traceback.extract_tb(error.__traceback__)
    ours = [frame for frame in frames if "/covey/" in frame.filename] or frames
    return f"{type(error).__name__} at {ours[-1].filename}:{ours[-1].lineno}"


def _fuzz(target: Target, seconds: float) -> None:
    """Fuzz one target, and exit."""
    import atheris

    smallest: dict[str, int] = {}
    corpus = _CORPUS / target.name
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.seeds):
        (corpus / f"seed-{number}").write_bytes(seed)

    def check(data: bytes) -> None:
        try:
            target.check(data)
        except Exception as error:
            place = _place(error)
            if len(data) < smallest.get(place, sys.maxsize):
                smallest[place] = len(data)
                file = _FOUND / f"{target.name}-{hashlib.sha256(place.encode()).hexdigest()[:8]}"
                file.write_bytes(data)
                print(f"{place}: {error}\n    saved as {file}", flush=True)

    options = [
        f"-max_total_time={seconds:.0f}",
        f"-max_len={_MAX_INPUT_SIZE}",
        f"-timeout={_MAX_RUN_SECONDS}",
        f"-artifact_prefix={_FOUND}/{target.name}-",
        "-print_final_stats=1",
    ]
    atheris.Setup([sys.argv[0], *options, str(corpus)], check)
    atheris.Fuzz()


def _replay(files: list[str]) -> int:
    """Replay saved inputs, and return how many still fail."""
    _load()
    failed = 0
    for file in files:
        name = Path(file).name.partition("-")[0]
        try:
            TARGETS[name].check(Path(file).read_bytes())
            print(f"{file}: right")
        except Exception as error:
            failed += 1
            print(f"{file}: {_place(error)}")
            traceback.print_exception(error)
    return failed


def _run(names: list[str], minutes: float) -> int:
    """Run the targets round-robin, each in its own process, and return the number of saved failures."""
    import atheris

    print("preparing all targets", flush=True)
    with (
        contextlib.redirect_stderr(io.StringIO()),  # a line for each module
        atheris.instrument_imports(include=["covey"], enable_loader_override=False),
    ):
        _load()
    for folder in (_FOUND, _LOGS):
        folder.mkdir(parents=True, exist_ok=True)
    end = time.monotonic() + 60 * minutes
    turn = max(min(_TURN, 60 * minutes / (len(names) or len(TARGETS))), 1.0)
    for name in itertools.cycle(names or TARGETS):
        if (left := end - time.monotonic()) < 1:
            break
        log = _LOGS / name
        if not (child := os.fork()):
            with log.open("wb") as errors:
                os.dup2(errors.fileno(), 2)
            _fuzz(TARGETS[name], min(turn, left))
        os.waitpid(child, 0)
        tried = re.search(r"number_of_executed_units: (\d+)", log.read_text(errors="replace"))
        print(f"{name}: {f'{int(tried[1]):,} inputs' if tried else f'ended early, see {log}'}", flush=True)
    found = sorted(_FOUND.iterdir())
    print(*found, f"{len(found)} findings in {_FOUND}", sep="\n")
    return len(found)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.fuzz", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("targets", nargs="*", help="names of targets, all if not given; files with --replay")
    parser.add_argument("--minutes", type=float, default=10, help="for all targets together (default 10)")
    parser.add_argument("--replay", action="store_true", help="check saved inputs again")
    given = parser.parse_args()
    if given.replay:
        return min(_replay(given.targets), 1)
    if importlib.util.find_spec("atheris") is None:
        parser.error("atheris is missing: pip install --group fuzz")
    return min(_run(given.targets, given.minutes), 1)


if __name__ == "__main__":
    raise SystemExit(main())
