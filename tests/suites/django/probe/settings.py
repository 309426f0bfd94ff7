import json
import os

INSTALLED_APPS = ["dsync_client.django", "probe"]
# As it is often written: it disables the loggers that exist.
LOGGING = {"version": 1, "handlers": {"all": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["all"]}}
_QUEUES, _OPTIONS = os.environ.get("QUEUES", "").split(), json.loads(os.environ["OPTIONS"])
TASKS = {"default": {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": _QUEUES, "OPTIONS": _OPTIONS}}
