import json
import os

INSTALLED_APPS = ["dsync_client.django", "probe"]
# As it is often written: it disables the loggers that exist.
LOGGING = {"version": 1, "handlers": {"all": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["all"]}}
TASKS = {"default": {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": [], "OPTIONS": json.loads(os.environ["OPTIONS"])}}
