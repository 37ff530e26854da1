"""Passes the orders of web.py on to the warehouse: `python worker.py URL`. Start as many as you like."""

import logging
import sys
from functools import partial
from http import HTTPStatus
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import qute_client

log = logging.getLogger("worker")


def ship(warehouse: str, job: qute_client.Record) -> None:
    """A job can run twice, so the request is idempotent. A failed one is retried, unless the item is unknown."""
    order = job.json()
    request = Request(f"{warehouse}/shipments/{order['number']}", order["item"].encode(), method="PUT")
    try:
        urlopen(request, timeout=10).close()
    except HTTPError as error:
        if error.code == HTTPStatus.UNPROCESSABLE_ENTITY:
            raise qute_client.GiveUp(f"the warehouse has no {order['item']}") from error
        raise
    log.info("order %s is shipped at attempt %s", order["number"], job.attempt)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    logging.basicConfig(level=logging.INFO)
    with qute_client.Client() as client:
        jobs = client.consumer("shipments", queue="ship")
        jobs.run(partial(ship, sys.argv[1]), concurrency=4, dead_letters="shipments-dead")
