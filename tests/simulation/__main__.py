"""Explores simulated scenarios, and lists the promises that covey breaks in them. Exits with 1 if there are any."""

import argparse
import gc
import logging
import multiprocessing
import os
import signal
import sys
import tempfile
import time
from collections import deque
from contextlib import closing, contextmanager
from functools import partial
from math import ceil
from multiprocessing.connection import wait
from pathlib import Path
from typing import NamedTuple

from covey.system.processes import exit_text

from .explorer.drills import DRILLS
from .explorer.faults import KINDS
from .explorer.old_bugs import OLD_BUGS
from .explorer.scenario import Scenario, drills_of
from .explorer.state import StateScenario
from .explorer.timeline import Timeline
from .explorer.trials import TRANSITIONS
from .world.patching import import_covey
from .world.world import World

_MAX_CPU_TIME = 600
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_received_signals = []


class Stopped(BaseException):
    """A signal has ended the exploration. The argument is its number."""


class Outcome(NamedTuple):
    seed: int
    description: str
    nodes: int
    seconds: float
    whole_mesh: tuple[float, float] | None
    """The simulated seconds and the CPU seconds until members depart, if they do."""
    digest: int
    violations: dict[str, str]
    accepted: dict[str, str]

    def __str__(self):
        head = f"seed {self.seed} ({self.description}): {self.seconds:.0f} s, digest {self.digest:08x}"
        violations = [f"{name}: {detail}" for name, detail in self.violations.items()]
        accepted = [f"accepted ({kind}): {detail}" for kind, detail in self.accepted.items()]
        return "\n    ".join([head, *violations, *accepted])

    @property
    def needs_replay(self):
        """Whether it passes only because of wrong clocks, which would excuse most other faults too."""
        return "wrong clock" in self.accepted and not self.violations

    def with_replay(self, replay):
        """Add the violations of the same seed with right clocks."""
        violations = {name: f"with --right-clocks, {detail}" for name, detail in replay.violations.items()}
        return self._replace(violations=violations)


def play(seed, options, folder):
    """Run a scenario. It needs a process of its own, because it changes the environment and leaves tasks behind."""
    started = time.process_time()
    world = World(seed)
    timeline = Timeline(world, folder, prints=options.timeline, prints_packets=options.packets)
    logging.basicConfig(handlers=[timeline], format="%(message)s", force=True)
    logging.getLogger("covey").setLevel(logging.DEBUG if options.debug else logging.WARNING)
    world.loop.set_exception_handler(
        lambda _, context: timeline.error(
            "the event loop", context.get("exception", Exception(context["message"]))
        )
    )
    signal.signal(signal.SIGPROF, _interrupt)
    signal.setitimer(signal.ITIMER_PROF, _MAX_CPU_TIME)
    os.environ.update(HOME=folder, XDG_CONFIG_HOME=folder, COVEY_STATE_DIR=folder)
    drills = options.drills or []
    if not drills and not _shapes_faults(options):
        drills = drills_of(seed)
    if options.state:
        scenario = StateScenario(world, timeline, Path(folder), has_right_clocks=options.right_clocks)
        part = scenario.play
    else:
        scenario = Scenario(
            world,
            timeline,
            Path(folder),
            options.nodes,
            options.faults,
            is_brief=options.brief,
            drills=drills,
        )
        part = _part_of(scenario, options)
    try:
        world.run(lambda _: part(), cleans_up=False)
    except (Exception, KeyboardInterrupt) as error:
        timeline.error("the scenario", error)
    sys.stdout.flush()
    cost = scenario.departures_at and (scenario.departures_at, scenario.cpu_time_at_departures - started)
    findings = timeline.violations, timeline.accepted
    return Outcome(seed, str(scenario), scenario.size, world.now, cost, timeline.digest, *findings)


def _part_of(scenario, options):
    """Return the method that plays what the options ask for."""
    if scenario.drills:
        return scenario.play_drills
    if options.trial:
        return partial(scenario.play_trial, None if options.trial == "any" else options.trial)
    return scenario.play


def _shapes_faults(options):
    """Return whether an option is set that applies only to scenarios with random faults."""
    return bool(options.nodes or options.faults or options.brief or options.trial)


def play_all(options):
    """Yield the outcome of each seed as it ends. A pool would wait forever for a process that is killed."""
    context = multiprocessing.get_context("fork")
    waiting = deque((seed, None) for seed in options.seeds)  # A replay comes with the first outcome.
    running = {}

    def work(seed, writer, *, is_replay):
        options.right_clocks |= is_replay  # This is the forked process's own copy.
        # The parent handles the terminal's signals. A closed pipe must not raise an error inside a node.
        for number in (signal.SIGTERM, signal.SIGPIPE):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
        gc.disable()  # Otherwise the end of the world starts a collection, just before this process exits.
        with tempfile.TemporaryDirectory(dir=root) as folder:
            outcome = play(seed, options, folder)
        writer.send(outcome)

    with tempfile.TemporaryDirectory(prefix="covey-simulation-") as root:
        try:
            while waiting or running:
                while waiting and len(running) < (1 if options.timeline else options.processes):
                    seed, first = waiting.popleft()
                    reader, writer = context.Pipe(duplex=False)
                    with writer, _signals_deferred():
                        target = partial(work, seed, writer, is_replay=first is not None)
                        process = context.Process(target=target)
                        process.start()
                        running[reader] = seed, first, process
                # Python discards the handler's exception if the signal arrives in a finalizer, such as a pipe's.
                if _received_signals:
                    raise Stopped(_received_signals[0])
                for reader in wait(list(running)):
                    seed, first, process = running.pop(reader)
                    outcome = _outcome_of(reader, seed, process)
                    if first is not None:
                        yield first.with_replay(outcome)
                    elif outcome.needs_replay:
                        waiting.appendleft((seed, outcome))
                    else:
                        yield outcome
        finally:
            for _, _, process in running.values():
                process.kill()
                process.join()


@contextmanager
def _signals_deferred():
    """Keep a signal from arriving between the start of a process and the record that allows killing it."""
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


def _stop(number, _frame):
    for other in _STOP_SIGNALS:  # A second signal must not interrupt the cleanup.
        signal.signal(other, lambda *_: None)
    _received_signals.append(number)
    raise Stopped(number)


def _outcome_of(reader, seed, process):
    with reader:
        try:
            return reader.recv()
        except EOFError:
            process.join()
            violations = {"errors": f"its process {exit_text(process.exitcode)}"}
            return Outcome(seed, "unfinished", 0, 0, None, 0, violations, {})


def _interrupt(*_):
    raise KeyboardInterrupt(f"still running after {_MAX_CPU_TIME} s of CPU time")


def seed_list(text):
    ranges = (part.partition("-") for part in text.split(","))
    try:
        seeds = [range(int(first), int(last if dash else first) + 1) for first, dash, last in ranges]
    except ValueError:
        raise argparse.ArgumentTypeError("expected numbers and ranges, such as 7,12,40-50") from None
    if not all(seeds):  # Running nothing would look like success.
        raise argparse.ArgumentTypeError("a range must not end before it begins")
    return [seed for part in seeds for seed in part]


def parse_arguments():
    parser = argparse.ArgumentParser("python -m tests.simulation", description=__doc__)
    add = partial(parser.add_argument, action="store_true")
    parser.add_argument("--seeds", type=seed_list, required=True, help="such as 1-1000, or 7,12,40-50")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="default: one for each core")
    parser.add_argument("--nodes", type=int, choices=range(2, 9), help="default: each seed chooses")
    parser.add_argument(
        "--faults",
        nargs="+",
        choices=KINDS,
        metavar="KIND",
        help=f"only these of {', '.join(KINDS)}, and those that provoke transitions",
    )
    parser.add_argument(
        "--drills", nargs="+", choices=DRILLS, metavar="NAME", help=f"play only these of {', '.join(DRILLS)}"
    )
    parser.add_argument(
        "--undo",
        nargs="+",
        default=(),
        choices=OLD_BUGS,
        metavar="BUG",
        help=f"inject these bugs: {', '.join(OLD_BUGS)}",
    )
    add("--state", help="test only the current values of topics, with keepers and MQTT brokers")
    add("--right-clocks", help="with --state, play the same steps, but leave all clocks right")
    add("--brief", help="test only that small meshes heal after a few faults, which is much faster")
    parser.add_argument(
        "--trial",
        nargs="?",
        const="any",
        choices=("any", *TRANSITIONS),
        help="play only the last part of each scenario, in which a fault interrupts one transition",
    )
    add("--first", help="stop at the first seed that breaks a promise")
    add("--all", help="also list the seeds that pass")
    add("--timeline", help="print what happens; this is the default for a single seed")
    add("--debug", help="enable covey's debug log, which the timeline includes")
    add("--packets", help="include every packet in the timeline")
    options = parser.parse_args()
    if options.processes < 1:
        parser.error("--processes must be at least 1")
    if options.trial and (options.brief or options.faults):
        parser.error("--trial cannot be combined with --brief or --faults")
    if options.drills and _shapes_faults(options):
        parser.error("--drills cannot be combined with --nodes, --faults, --brief or --trial")
    if options.state and (options.drills or _shapes_faults(options)):
        parser.error("--state cannot be combined with --drills, --nodes, --faults, --brief or --trial")
    if options.right_clocks and not options.state:
        parser.error("--right-clocks needs --state")
    options.timeline |= len(options.seeds) == 1 or options.packets
    return options


def explore(options, outcomes):
    """Play the seeds, print their outcomes, and add them to a list."""
    started = time.monotonic()
    total = len(options.seeds)
    failed = 0

    def show_progress(text=""):
        if sys.stderr.isatty() and not options.timeline:
            print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)

    try:
        show_progress(f"0 of {total} seeds")
        with closing(play_all(options)) as played:
            for done, outcome in enumerate(played, 1):
                outcomes.append(outcome)
                failed += bool(outcome.violations)
                if outcome.violations or outcome.accepted or options.all or options.timeline:
                    show_progress()
                    print(outcome, flush=True)
                if failed and options.first:
                    break
                minutes = ceil((time.monotonic() - started) / done * (total - done) / 60)
                show_progress(f"{done} of {total} seeds, {failed} failed, about {minutes} min left")
    finally:
        show_progress()


def main():
    options = parse_arguments()
    if os.environ.get("PYTHONHASHSEED") != "0":  # It decides the order in sets of strings.
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})
    for name in [name for name in os.environ if name.startswith("COVEY_")]:
        del os.environ[name]
    os.umask(0o022)
    import_covey()
    for name in options.undo:
        OLD_BUGS[name].inject()
    gc.freeze()  # A collection would make each forked process copy the memory that it shares.
    outcomes = []
    status = 0
    try:
        for number in _STOP_SIGNALS:
            is_under_nohup = number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN
            if not is_under_nohup:
                signal.signal(number, _stop)
        explore(options, outcomes)
    except Stopped as stopped:
        status = 128 + stopped.args[0]
    except BrokenPipeError:  # The reader, such as `head`, has seen enough. Python would flush again at exit.
        os._exit(128 + signal.SIGPIPE)
    failed = sorted(outcome.seed for outcome in outcomes if outcome.violations)
    print(
        f"{len(failed)} of {len(outcomes)} seeds broke a promise{': ' * bool(failed)}{','.join(map(str, failed))}"
    )
    if accepted := sorted(outcome.seed for outcome in outcomes if outcome.accepted):
        print(f"Seeds with disagreements of the accepted kinds: {','.join(map(str, accepted))}")
    if costs := [outcome.whole_mesh for outcome in outcomes if outcome.nodes == 6 and outcome.whole_mesh]:
        seconds, cpu_seconds = map(sum, zip(*costs, strict=True))
        print(f"Meshes of six nodes ran at {seconds / cpu_seconds:.0f} simulated seconds per CPU second.")
    return 1 if failed else status


if __name__ == "__main__":
    sys.exit(main())
