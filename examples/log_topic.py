"""Publishes the log of a program without asyncio; see `docs/recipes.md`.

python examples/log_topic.py
"""

import logging
import time

import covey.blocking as covey


class TopicHandler(logging.Handler):
    """Publishes each record on `log/NODE`."""

    def __init__(self, node):
        super().__init__()
        self.node = node

    def emit(self, record):
        """Publish a record. This never waits."""
        try:
            self.node.publish(f"log/{self.node.name}", self.format(record))
        except Exception:
            self.handleError(record)


if __name__ == "__main__":
    with covey.Node("pump") as node:
        handler = TopicHandler(node)
        logging.basicConfig(level=logging.INFO, handlers=[logging.StreamHandler(), handler])
        try:
            while True:
                logging.info("the pressure is normal")
                time.sleep(1)
        finally:
            logging.getLogger().removeHandler(handler)
