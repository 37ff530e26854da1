from functools import partial

from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from . import tasks
from .models import Order


@transaction.atomic
def order(request, kind, number):
    transaction.on_commit(partial(getattr(tasks, kind).enqueue, number))
    Order.objects.get_or_create(number=number)
    return HttpResponse()


urlpatterns = [path("<kind>/<int:number>", order)]
