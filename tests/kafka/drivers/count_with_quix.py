"""Counts flights by carrier with Quix Streams: BOOTSTRAP TOPIC STATE_DIRECTORY ANSWERS.

The records "ask,UA" and "forget,UA" print the carrier's count, and the second also deletes it.
"""

import sys

from quixstreams import Application

bootstrap, topic, state_directory, answers = sys.argv[1:]


def parse(value):
    fields = value.split(",")
    return {"verb": fields[0], "carrier": fields[1]} if len(fields) == 2 else {"verb": "add", "carrier": fields[9]}


def count(event, state):
    flights = state.get("flights", 0)
    if event["verb"] == "add":
        state.set("flights", flights + 1)
    elif event["verb"] == "forget":
        state.delete("flights")
    return {**event, "flights": flights}


application = Application(bootstrap, consumer_group=topic, auto_offset_reset="earliest", state_dir=state_directory)
events = application.dataframe(application.topic(topic, value_deserializer="str")).apply(parse)
events.group_by("carrier").apply(count, stateful=True).filter(lambda event: event["verb"] != "add")
for answer in application.run(count=int(answers)):
    print(answer["carrier"], answer["flights"])
