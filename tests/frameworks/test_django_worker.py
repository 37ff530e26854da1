"""The command `qute_worker`."""

import json

import pytest
from django.core.management import execute_from_command_line

from deployment import while_running
from depot.models import Order, Shipment

SCHEDULE = """
from depot.elsewhere import ship_by_air
from qute_client.django.backend import periodic
TICKS = [periodic("air", ship_by_air, args=[7], every=1)]
"""


def shipped():
    return sorted(it.number for it in Shipment.objects.all())


def test_workers_of_different_queues_repeat_no_task(depot, cluster):
    Order.objects.create(number=1)
    cluster.qute("produce tasks.default", [json.dumps({"task": "depot.tasks.ship", "args": [1]})])
    cluster.qute("produce tasks.urgent", [json.dumps({"task": "depot.elsewhere.ship_by_air", "args": [2]})])
    urgent = depot.start("django-admin qute_worker --queue urgent --threads 2")
    while_running(urgent, "the urgent task is done", shipped)
    assert shipped() == [2]
    general = depot.start("django-admin qute_worker --processes 1")
    while_running(general, "the other task is done", lambda: 1 in shipped())
    urgent.stop()
    general.stop()
    assert shipped() == [1, 2]


def test_periodic_task_runs_with_its_arguments(depot, cluster):
    (cluster.directory / "schedule.py").write_text(SCHEDULE)
    worker = depot.start("python -m django qute_worker --processes 1 --periodic schedule:TICKS")
    while_running(worker, "two ticks are done", lambda: shipped()[:2] == [7, 7])
    worker.stop()


@pytest.mark.parametrize(
    "flag, cause",
    [
        ("--queue=mail", "no queue 'mail', only default, urgent"),
        ("--backend=immediate", "is not a QuteBackend"),
        ("--backend=missing", "'missing'"),
        ("--group=mine", "--group follows from TASKS"),
        ("--proceses=2", "--proceses"),
    ],
)
def test_wrong_flags_are_named(qute_cluster, capsys, flag, cause):
    with pytest.raises(SystemExit, match="2"):
        execute_from_command_line(["manage.py", "qute_worker", flag])
    assert cause in capsys.readouterr().err
