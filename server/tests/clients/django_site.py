"""Django's cache on database 1, channels_redis, and a client that is configured for Sentinel."""

import asyncio
import socket
import sys

import redis
from channels.layers import get_channel_layer
from django.conf import settings
from django.core.cache import cache

PORT = int(sys.argv[1])
settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{PORT}/1",
        }
    },
    CHANNEL_LAYERS={
        "default": {
            "BACKEND": "channels_redis.core.RedisChannelLayer",
            "CONFIG": {"hosts": [("127.0.0.1", PORT)]},
        }
    },
)

# The first sentinel is down: its port is bound, and nothing listens.
down = socket.socket()
down.bind(("127.0.0.1", 0))
sentinels = [down.getsockname(), ("127.0.0.1", PORT)]
plain = redis.Sentinel(sentinels, sentinel_kwargs={"retry": None}).master_for("mymaster")
plain.set("other", "kept")
cache.set_many({"a": 1, "b": [2]}, 30)
assert cache.incr("a") == 2
assert cache.get_many(["a", "b", "c"]) == {"a": 2, "b": [2]}
cache.clear()
assert cache.get("a") is None
assert plain.get("other") == b"kept"


async def chat():
    layer = get_channel_layer()
    members = [await layer.new_channel(), "worker"]
    for member in members:
        await layer.group_add("room", member)
    await layer.group_send("room", {"type": "hello"})
    for member in members:
        assert await layer.receive(member) == {"type": "hello"}
    await layer.flush()


asyncio.run(chat())
