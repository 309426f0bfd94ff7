from limits import parse, storage, strategies
from urls import HERE, THERE

stores = [storage.RedisStorage(url) for url in (HERE, THERE)]
limit = parse("3/year")
for name, strategy in strategies.STRATEGIES.items():
    here, there = (strategy(store) for store in stores)
    assert [limiter.hit(limit, name) for limiter in (here, there, here, there)] == [True, True, True, False], name
    assert here.get_window_stats(limit, name).remaining == 0
    there.clear(limit, name)
    assert here.hit(limit, name, cost=3)
    assert stores[0].reset()
    assert there.test(limit, name)
