from django.tasks import task
from python_workers import work


@task
def django_work(body: str) -> None:
    work(body)
