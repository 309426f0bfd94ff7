import json
import os
import sys
from pathlib import Path

import redis

client = redis.Redis.from_url(os.environ["REDIS_URL"])
for commands in json.loads(Path(sys.argv[1]).read_text()):
    pipeline = client.pipeline(transaction=len(commands) > 1)
    for words in commands:
        pipeline.execute_command(*words)
    try:
        pipeline.execute()
    except redis.ResponseError as error:
        print(error)
    else:
        print("no error")
