"""An OpenTelemetry trace across a call; see `docs/recipes.md`.

python examples/tracing.py serve
python examples/tracing.py call
"""

import sys

from opentelemetry import propagate, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

import covey

provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter()))
tracer = provider.get_tracer("lab")


async def measure(call):
    parent = propagate.extract(call.properties)
    with tracer.start_as_current_span("measure", parent, trace.SpanKind.SERVER):
        return 21.5


async def main(role):
    async with covey.Node() as node:
        if role == "serve":
            async with node.serve("measure", measure):
                await node.forever()
        else:
            await node.wait_for_service("measure")
            with tracer.start_as_current_span("measure", kind=trace.SpanKind.CLIENT):
                properties = {}
                propagate.inject(properties)
                await node.call("measure", properties=properties)


if __name__ == "__main__":
    if sys.argv[1:] not in (["serve"], ["call"]):
        sys.exit("Give a role: python examples/tracing.py serve, and in another terminal the same with call")
    covey.run(main(sys.argv[1]))
