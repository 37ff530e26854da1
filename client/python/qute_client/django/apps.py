from django.apps import AppConfig


class QuteConfig(AppConfig):
    name = "qute_client.django"
    label = "qute"
