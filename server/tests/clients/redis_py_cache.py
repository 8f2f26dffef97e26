"""redis-py's client-side cache. Arguments: the ports of the nodes."""

import sys
import time

import redis
from redis.cache import CacheConfig

reader = redis.Redis(port=int(sys.argv[1]), protocol=3, cache_config=CacheConfig())
writer = redis.Redis(port=int(sys.argv[-1]))
for value in [b"old", b"new"]:
    writer.set("cached", value)
    while reader.get("cached") != value:
        time.sleep(0.01)
for _ in range(1000):
    assert reader.get("cached") == b"new"
assert reader.info("commandstats")["cmdstat_get"]["calls"] < 100
