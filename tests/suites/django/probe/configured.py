from configurations import Configuration

from . import settings


class Dev(Configuration):
    INSTALLED_APPS = settings.INSTALLED_APPS
    TASKS = settings.TASKS
