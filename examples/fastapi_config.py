"""A FastAPI application whose workers share a configuration; see `docs/recipes.md`.

uvicorn fastapi_config:app --app-dir examples --workers 3
"""

import os
from contextlib import asynccontextmanager, suppress
from typing import Any

from fastapi import FastAPI, Request

import covey

current = {"config": {}}


def store(message):
    current["config"] = {} if message.deleted else message.value


@asynccontextmanager
async def lifespan(app):
    async with covey.Node(f"web-{os.getpid()}") as node:
        # Without this, a new worker would answer its first requests with an empty configuration.
        with suppress(covey.IncompleteResult):  # The subscription gets the value of a busy node later.
            if message := await node.current("lab/config"):
                store(message)
        async with node.subscribe("lab/config", exact=True, own=True, latest=True).on_message(store):
            yield {"node": node}


app = FastAPI(lifespan=lifespan)


@app.put("/config", status_code=204)
async def put_config(config: dict[str, Any], request: Request):
    await request.state.node.publish("lab/config", config, keep=True)


@app.get("/config")
async def get_config():
    return {"worker": os.getpid(), "config": current["config"]}
