import time

from django.tasks import task

time.sleep(0.5)


@task
def late() -> None:
    pass
