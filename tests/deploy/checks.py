"""What each kind of installation has to show."""

import json

from hosts import until

FLIGHTS = "xz -dc tests/data/flights.tsv.xz"


def wait_until_ready(client, prefix=""):
    client.until(f"{prefix}qute cluster info")


def racks(client, prefix=""):
    def all_alive():
        brokers = json.loads(client.sh(f"{prefix}qute cluster brokers --output json"))
        return {broker["state"] for broker in brokers} == {"alive"} and brokers

    return sorted(broker["rack"] for broker in until("all brokers are alive", all_alive))


def carry_flights(client, fault, prefix=""):
    """Calls `fault` while the flights are being written."""
    client.sh(f"{prefix}qute topic create flights --partitions 6 --replicas 3")
    producer = client.start(f"{prefix}{FLIGHTS} | qute produce flights -K '\\t' --rate 40000")
    client.until(f"{prefix}qute consume flights -o start -n 20000 > /dev/null")
    fault()
    assert producer.wait(300) == 0
    check_flights(client, prefix)


def check_flights(client, prefix=""):
    """A stable sort keeps the order of each key."""
    by_key = "sort --stable -t $'\\t' -k 1,1"
    client.sh(f"{prefix}qute consume flights -o start -e -f '%k\\t%v\\n' | {by_key} > read.tsv")
    client.sh(f"{FLIGHTS} | {by_key} | cmp - read.tsv")
