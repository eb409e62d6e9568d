"""A member that outlives a rotation of the secret, from 32 zero bytes to 32 ones. Its options are given as JSON."""

import asyncio
import json
import sys
import time

import covey
from covey.security.secret import Successor


async def main():
    secret = covey.Secret(bytes(32))
    async with covey.Node("member", secret=secret, **json.loads(sys.argv[1])) as node:
        await node._running.discovery.wait_complete()
        await asyncio.sleep(1)
        now = int(time.time())
        secret = node._config.trust.secret
        secret.succeed(Successor(b"\1" * 32, now, now), now)
        node._config.trust._advance_rotation(now, node._runtime.enforcer)
        async with node.serve("echo", lambda call: call.value):
            await asyncio.sleep(3)
            print(json.dumps({"event": "rotated"}), flush=True)
            await node.forever()


asyncio.run(main())
