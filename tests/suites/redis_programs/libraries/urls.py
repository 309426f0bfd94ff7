import os

HERE = os.environ["REDIS_URL"]
THERE = os.environ["OTHER_REDIS_URL"]
