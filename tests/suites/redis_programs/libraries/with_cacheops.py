import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from urls import HERE

settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=HERE,
    CACHEOPS={"auth.*": {"ops": "all", "timeout": 600, "lock": True}},
)
django.setup()
call_command("migrate", verbosity=0)


def main() -> None:
    from cacheops import invalidate_model
    from django.contrib.auth.models import Group

    def names() -> list[str]:
        return [group.name for group in Group.objects.filter(pk=1)]

    def rename_unnoticed(name: str) -> None:
        connection.cursor().execute("UPDATE auth_group SET name = %s", [name])

    group = Group.objects.create(pk=1, name="first")
    assert names() == ["first"]
    rename_unnoticed("second")
    assert names() == ["first"], "the query is cached"
    group.name = "third"
    group.save()
    assert names() == ["third"]
    rename_unnoticed("fourth")
    invalidate_model(Group)
    assert names() == ["fourth"]


main()
