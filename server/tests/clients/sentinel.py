"""redis-py through Sentinel: writes each line of its input to the master, and prints it as a replica has it.

Arguments: the ports of the nodes.
"""

import sys

from redis.backoff import ConstantBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

sentinel = Sentinel([("127.0.0.1", int(port)) for port in sys.argv[1:]], sentinel_kwargs={"retry": None})
options = {"retry": Retry(ConstantBackoff(0.1), retries=600), "decode_responses": True}
master = sentinel.master_for("mymaster", **options)
replica = sentinel.slave_for("mymaster", **options)

for line in sys.stdin:
    master.set("redis-py", line.strip())
    # Without a replica it would read from the master.
    assert sentinel.discover_slaves("mymaster")
    print(replica.get("redis-py"), flush=True)
