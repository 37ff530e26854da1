"""A shop that takes orders also while its warehouse is down. Each order is a job for worker.py.

With Flask, the package of docs/PYTHON.md and a cluster such as that of `qute dev`, run in this directory:

    qute topic create shipments --config retention_groups=ship
    qute topic create shipments-dead
    flask --app warehouse run --port 5001 &
    flask --app web run --port 5000 &
    python worker.py http://127.0.0.1:5001 &
    curl -X PUT -d item=tea http://127.0.0.1:5000/orders/1        # shipped at the third attempt
    curl -X PUT -d item=unicorn http://127.0.0.1:5000/orders/2    # a dead letter
    qute consume shipments-dead -o start -n 1
"""

from flask import Flask, request

import qute_client

app = Flask(__name__)
# One client serves all threads, and the processes that a server forks. A request waits 5 s for the cluster at most.
client = qute_client.Client(delivery_timeout=5)


@app.put("/orders/<int:number>")
def order(number: int) -> tuple[str, int]:
    """Answers once the job is on disk."""
    client.send("shipments", json={"number": number, "item": request.form["item"]})
    return "accepted\n", 202


@app.errorhandler(qute_client.SendError)
def not_confirmed(error: qute_client.SendError) -> tuple[str, int]:
    """The job may be stored nevertheless. A second one does no harm, since it has the same order number."""
    app.logger.error("cannot store an order: %s", error)
    return "please try again\n", 503
