"""Publishes the log of an asyncio program, as `log_topic.py` does without asyncio.

python examples/log_topic_asyncio.py
"""

import asyncio
import logging

import covey


class TopicHandler(logging.Handler):
    """Publishes each record on `log/NODE`."""

    def __init__(self, node):
        super().__init__()
        self.node = node
        self.loop = asyncio.get_running_loop()

    def emit(self, record):
        """Publish a record from any thread."""
        publishing = self.node.publish(f"log/{self.node.name}", self.format(record))
        asyncio.run_coroutine_threadsafe(publishing, self.loop)


async def main():
    async with covey.Node("pump") as node:
        handler = TopicHandler(node)
        logging.basicConfig(level=logging.INFO, handlers=[logging.StreamHandler(), handler])
        try:
            while True:
                logging.info("the pressure is normal")
                await asyncio.sleep(1)
        finally:
            logging.getLogger().removeHandler(handler)


if __name__ == "__main__":
    covey.run(main())
