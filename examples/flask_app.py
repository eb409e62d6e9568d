"""A Flask application that calls a service; see `docs/recipes.md`.

gunicorn flask_app:app --chdir examples --workers 2 --threads 8
"""

from flask import Flask

import covey.blocking as covey

app = Flask(__name__)
node = covey.Node().open()  # Each worker imports this module, and gets its own node.


@app.get("/temperature")
def temperature():
    try:
        return {"celsius": node.call("thermometer", timeout=5, type=float)}
    except (covey.NoService, covey.CallFailed) as error:
        return {"error": str(error)}, 503
