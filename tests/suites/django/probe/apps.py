import importlib
import os

from django.apps import AppConfig


class Probe(AppConfig):
    name = "probe"

    def ready(self) -> None:
        if "SPANS" in os.environ:
            importlib.import_module("probe.traced")
