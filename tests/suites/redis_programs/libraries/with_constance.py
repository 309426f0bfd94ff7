import django
import redis
from constance import config
from django.conf import settings
from urls import HERE, THERE

settings.configure(
    INSTALLED_APPS=["constance"],
    CONSTANCE_BACKEND="constance.backends.redisd.RedisBackend",
    CONSTANCE_REDIS_CONNECTION=HERE,
    CONSTANCE_CONFIG={"ANSWER": (42, "The answer")},
)
django.setup()

assert config.ANSWER == 42
config.ANSWER = 43
assert config.ANSWER == 43
assert redis.Redis.from_url(THERE).delete("constance:ANSWER") == 1
assert config.ANSWER == 42
