"""Only the option `modules` leads a worker here."""

from django.tasks import task

from .models import Shipment


@task(queue_name="urgent")
async def ship_by_air(number):
    await Shipment.objects.acreate(number=number)
