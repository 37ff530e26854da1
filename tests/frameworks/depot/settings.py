"""A Django project whose tasks store a row each, or misbehave."""

import os

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "depot.urls"
TIME_ZONE = "Asia/Tokyo"
INSTALLED_APPS = ["depot", "qute_client.django"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": os.environ["PGHOST"],
        "PORT": os.environ["PGPORT"],
        "NAME": "postgres",
        "USER": "postgres",
        # The hardest case for a restart: connections are kept, and not checked.
        "CONN_MAX_AGE": None,
    }
}
TASKS = {
    "default": {
        "BACKEND": "qute_client.django.backend.QuteBackend",
        "QUEUES": ["default", "urgent"],
        "OPTIONS": {"client": {"bootstrap": os.environ.get("DEPOT_BROKERS")}, "modules": ["depot.elsewhere"]},
    },
    "immediate": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
}
