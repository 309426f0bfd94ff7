from pottery import BloomFilter, NextID, RedisCounter, RedisDeque, RedisDict, RedisList, RedisSet
from redis import Redis
from urls import HERE, THERE

here, there = Redis.from_url(HERE), Redis.from_url(THERE)

RedisDict(jack=4098, sape=4139, redis=here, key="dict")
assert RedisDict(redis=there, key="dict").to_dict() == {"jack": 4098, "sape": 4139}

basket = RedisSet({"apple", "pear"}, redis=here, key="set")
assert basket.intersection(RedisSet({"pear", "plum"}, redis=here, key="other")) == {"pear"}

squares = RedisList([9, 1, 4], redis=here, key="list")
squares.insert(1, 16)
squares.sort()
assert squares.pop(0) == 1
assert RedisList(redis=there, key="list").to_list() == [4, 9, 16]

RedisDeque("ghi", redis=here, key="deque").rotate(1)
assert list(RedisDeque(redis=there, key="deque")) == ["i", "g", "h"]

RedisCounter(a=3, b=1, n=2, redis=here, key="counter")
assert RedisCounter(redis=there, key="counter").most_common(1) == [("a", 3)]

seen = BloomFilter(num_elements=100, false_positives=0.01, redis=here, key="filter")
seen.add("ada")
assert "ada" in seen and "bob" not in seen

assert [next(NextID(key="ids", masters={client})) for client in (here, there, here)] == [1, 2, 3]
