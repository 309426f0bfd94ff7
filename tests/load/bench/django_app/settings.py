import os

INSTALLED_APPS = ["dsync_client.django", "django_app"]
TASKS = {"default": {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": [], "OPTIONS": {"nodes": os.environ["BENCH_NODES"]}}}
