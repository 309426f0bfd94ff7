from django.conf import settings
from django.core.cache import cache
from django.tasks import task
from dsync_client import Client

client = Client(settings.DSYNC_NODES)


@task
def sell(order: int, amount: int) -> int:
    """Books an order, and gives the revenue so far. A task may run twice, so it looks whether it has."""
    with client.lock("shop/sales"):
        sales = {**cache.get("sales", {}), order: amount}
        cache.set("sales", sales, timeout=None)
    return sum(sales.values())


@task
@client.locked("shop/sales")
def report() -> None:
    print("orders so far:", len(cache.get("sales", {})), flush=True)
