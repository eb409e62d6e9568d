"""`covey serve`: offer a service that is backed by a program."""

import asyncio
import json
import os
import shutil
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncGenerator, Iterator, Mapping
from contextlib import aclosing, contextmanager, suppress
from io import BytesIO

import click

from covey.errors import InvalidValue, ServiceError
from covey.mesh.headers import MAX_FRAME_SIZE
from covey.mesh.services.server import Call, Handler
from covey.mesh.values.json_values import exact_payload, to_payload
from covey.system.processes import kill_group, read_output, release_pipes, start_detached
from covey.system.terminal import unbuffered
from covey.system.threads import in_thread
from covey.tools import nodes
from covey.tools.advice import count_text, printable
from covey.tools.calls import drain_option
from covey.tools.options import MeshCommand, MeshOptions, json_option, mesh_options
from covey.tools.output import data_fields, data_text, write_json, write_line, write_notice
from covey.tools.signals import run_daemon
from covey.tools.typed_text import typed_name

_STDERR_TAIL = 4096
"""Number of trailing bytes of a failed program's standard error that are returned to the caller. The cause of a failure
is usually at the end, and the output may be endless."""
_STDERR_TIMEOUT = 1.0
"""Seconds to wait for the rest of it: processes that the program left running may keep it open."""
_MAX_SHOWN = 1000
"""Number of bytes of a request or an answer that a line of the log shows. Escaping megabytes would stall the node."""


@click.command(cls=MeshCommand, short_help="Offer a service that is backed by a program.")
@click.argument("service", type=typed_name)
@click.argument("program", nargs=-1, required=True, metavar="-- COMMAND...")
@mesh_options
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=16,
    show_default=True,
    help="Maximum number of concurrent calls; 1000 more can wait.",
)
@drain_option
@click.option(
    "--newline",
    is_flag=True,
    help="End the input of COMMAND with a newline if it has none, as the shell's `read` needs.",
)
@click.option(
    "--stream",
    is_flag=True,
    help="Send each line of the output as soon as COMMAND has flushed it, for `covey call` and `node.stream`.",
)
@json_option
def command(
    service: str,
    program: tuple[str, ...],
    options: MeshOptions,
    limit: int,
    drain: float,
    *,
    newline: bool,
    stream: bool,
    as_json: bool,
) -> int:
    """Offer SERVICE to a mesh, and run COMMAND for each call, until Ctrl-C or SIGTERM.

    COMMAND gets the request on standard input: bytes and text unchanged, and numbers, lists and dicts as JSON. Its
    output is the answer, without the final newline. An exit status other than 0 fails the call: it becomes the error's
    code, and the caller gets the last 4 KiB of standard error. If the caller stops waiting, COMMAND is killed along
    with the processes that it started. Once it has exited, they keep running; redirect their output.

    The variables COVEY_CALLER and COVEY_CALLER_UUID identify the caller; a node can choose its name freely.
    COVEY_PROPERTIES has the properties of the call as a JSON object.

    When this command is stopped, waiting calls go to other providers, and running ones get --drain seconds to finish.

    Example: covey serve upper -- tr a-z A-Z
    """
    found = shutil.which(program[0])
    if found is None:
        raise click.UsageError(
            f"{program[0]}: program not found; COMMAND must be a program that answers calls"
        )
    program = (found, *program[1:])  # Windows itself finds only .exe files by bare name
    node = nodes.open_node(options)
    handler = program_handler(program, newline=newline, stream=stream, as_json=as_json)

    async def serve() -> int:
        async with node, node.serve(service, handler, limit=limit, drain=drain) as serving:
            if as_json:
                write_json({"event": "serving", "service": service, "name": node.name, "mesh": node.mesh})
            else:
                write_line(
                    f"{printable(node.name)} serves {printable(service)} in mesh {printable(node.mesh)}"
                )
            try:
                await asyncio.Event().wait()
            finally:
                if drain and serving.tasks:
                    write_notice(f"running calls get {drain:g} s to finish; a second signal ends them")
        return 0

    return run_daemon(serve)


def program_handler(
    program: tuple[str, ...], *, as_json: bool, newline: bool = False, stream: bool = False
) -> Handler:
    """Return a handler that runs a program for each call, and prints the call."""

    @contextmanager
    def printing_failure(call: Call) -> Iterator[None]:
        try:
            yield
        except ServiceError as error:
            summary = error.reason.partition("\n")[0]  # Its standard error has already been shown.
            _print_call(call, {"error": summary}, f"failed: {summary}", as_json=as_json)
            raise

    async def answer(call: Call) -> bytes:
        with printing_failure(call):
            output = await run(program, call, newline=newline)
        _print_call(call, data_fields(output, "answer"), _shown(output), as_json=as_json)
        return output

    async def send_lines(call: Call) -> AsyncGenerator[bytes]:
        count = 0
        with printing_failure(call):
            async with aclosing(_lines_of(program, call, newline=newline)) as lines:
                async for line in lines:
                    count += 1
                    yield line
        _print_call(call, {"lines": count}, count_text(count, "line"), as_json=as_json)

    return send_lines if stream else answer


async def run(program: tuple[str, ...], call: Call, *, newline: bool = False) -> bytes:
    """Run a program on the request of a call and return its output.

    Cancelling kills its process group.

    Raises:
        ServiceError: the program failed, could not be started, or printed more than an answer can hold.
    """
    output = BytesIO()
    async with aclosing(_output_of(program, call, newline=newline)) as chunks:
        async for chunk in chunks:
            output.write(chunk)
            if output.tell() > MAX_FRAME_SIZE + len(os.linesep):
                output.close()  # The error's traceback would keep the data.
                raise ServiceError(
                    f"its program printed more than {MAX_FRAME_SIZE} bytes; `covey serve --stream` has no such limit"
                )
    return _without_line_end(output.getvalue())


async def _lines_of(program: tuple[str, ...], call: Call, *, newline: bool) -> AsyncGenerator[bytes]:
    """Like `run`, but yield each line of the output as it arrives."""
    unfinished = bytearray()
    failure = None
    try:
        async with aclosing(_output_of(program, call, newline=newline)) as chunks:
            async for chunk in chunks:
                *line_ends, rest = chunk.split(b"\n")
                for line_end in line_ends:
                    yield _without_line_end(b"".join((unfinished, line_end, b"\n")))
                    unfinished.clear()
                unfinished += rest
                if len(unfinished) > MAX_FRAME_SIZE:
                    unfinished.clear()
                    raise ServiceError(f"its program printed a line of more than {MAX_FRAME_SIZE} bytes")
    except ServiceError as error:
        failure = error
    if unfinished:  # A last line without a newline also precedes the failure.
        yield bytes(unfinished)
    if failure is not None:
        raise failure


def _without_line_end(output: bytes) -> bytes:
    line_end = os.linesep.encode()
    return output.removesuffix(line_end if output.endswith(line_end) else b"\n")


async def _output_of(program: tuple[str, ...], call: Call, *, newline: bool) -> AsyncGenerator[bytes]:
    """Run a program, and yield its output as it arrives. Closing the generator early kills the process group."""
    try:
        data = exact_payload(call.encoding, call.data)
    except InvalidValue as error:
        raise ServiceError(f"the request cannot be passed to its program: {error}") from None
    if newline and not data.endswith(b"\n"):
        data += b"\n"
    errors = bytearray()
    try:
        reader, writer = os.pipe()
        try:
            copying = in_thread(lambda: _copy_stderr(reader, errors), "standard error of a program")
            process = await _start(program, call, writer)
        finally:
            os.close(writer)
    except OSError as error:
        raise ServiceError(f"cannot start its program: {error.strerror}") from error
    try:
        assert process.stdin is not None
        process.stdin.write(data)
        process.stdin.close()
        async with aclosing(read_output(process)) as chunks:
            async for chunk in chunks:
                yield chunk
    except BaseException:
        await kill_group(process)
        raise
    await release_pipes(process)
    if process.returncode:
        await asyncio.wait([copying], timeout=_STDERR_TIMEOUT)
        details = bytes(errors).decode(errors="replace").rstrip()
        reason = f"its program ended with status {process.returncode}\n{details}".rstrip()
        raise ServiceError(reason, code=str(process.returncode))


async def _start(program: tuple[str, ...], call: Call, stderr: int) -> Process:
    variables = {
        "COVEY_CALLER": call.peer.name.replace("\0", ""),
        "COVEY_CALLER_UUID": str(call.peer.uuid),
        "COVEY_PROPERTIES": json.dumps(dict(call.properties)),
    }
    return await start_detached(program, stdin=PIPE, stdout=PIPE, stderr=stderr, env=os.environ | variables)


def _copy_stderr(descriptor: int, tail: bytearray) -> None:
    """Copy a pipe to this process's standard error until it is closed, and keep its last bytes."""
    with open(descriptor, "rb", buffering=0) as pipe:
        while chunk := pipe.read(1 << 16):
            tail += chunk
            del tail[:-_STDERR_TAIL]
            with suppress(OSError, ValueError):  # Our own standard error is closed.
                unbuffered(sys.stderr).write(chunk)


def _print_call(call: Call, fields: Mapping[str, object], text: str, *, as_json: bool) -> None:
    request = to_payload(call.encoding, call.data)
    if as_json:
        who = {"caller": call.peer.name, "uuid": str(call.peer.uuid)}
        write_json({"event": "call", "service": call.service, **who, **data_fields(request), **fields})
    else:
        write_line(f"{printable(call.peer.name)} {_shown(request)} -> {text}")


def _shown(data: bytes) -> str:
    text = data_text(data[:_MAX_SHOWN])
    if len(data) > _MAX_SHOWN:
        text += f"... ({len(data)} bytes)"
    return text
