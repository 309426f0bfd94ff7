"""The defaults are the addresses of `dsd dev`."""

import os

INSTALLED_APPS = ["dsync_client.django", "shop"]
TIME_ZONE = "UTC"
DSYNC_NODES = os.environ.get("DSCTL_ENDPOINTS", "localhost:9001")

TASKS = {
    "default": {
        "BACKEND": "dsync_client.django.TaskBackend",
        "OPTIONS": {
            "nodes": DSYNC_NODES,
            "schedules": {"report": {"task": "shop.tasks.report", "cron": "0 3 * * *"}},
        },
    }
}

CACHES = {
    "default": {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": os.environ.get("CACHE_URL", "redis://localhost:7001"),
    }
}
