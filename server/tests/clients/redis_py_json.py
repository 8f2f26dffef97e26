"""redis-py's json() in RESP2 and RESP3, also in a transaction.

    python3 redis_py_json.py PORT ..
"""
import sys

import redis

for protocol in (2, 3):
    client = redis.Redis(port=int(sys.argv[-1]), protocol=protocol, decode_responses=True)
    json = client.json()
    client.delete("{d}", "{d}2")
    assert json.set("{d}", "$", {"n": 1, "s": "é", "l": [1], "o": {"t": True}})
    assert json.set("{d}", "$", {}, nx=True) is None
    assert json.get("{d}", "$.o") == [{"t": True}]
    assert json.numincrby("{d}", "$.n", 1.5) == [2.5]
    assert json.strappend("{d}", "!", "$.s") == [3]
    assert json.toggle("{d}", "$.o.t") == [0]
    assert json.arrappend("{d}", "$.l", 2, {"k": None}) == [3]
    assert json.arrinsert("{d}", "$.l", 0, "first") == [4]
    assert json.arrindex("{d}", "$.l", 2) == [2]
    assert json.arrpop("{d}", ".l") == {"k": None}
    assert json.arrtrim("{d}", "$.l", 1, 2) == json.arrlen("{d}", "$.l") == [2]
    assert json.objkeys("{d}", "$.o") == [["t"]]
    assert json.merge("{d}", "$", {"o": None})
    assert json.mset([("{d}2", "$", {"n": 0})])
    assert json.mget(["{d}", "{d}2", "none"], "$.n") == [[2.5], [0], None]
    alone = [json.type("{d}", "$.l"), json.numincrby("{d}", "$.n", 0), json.get("{d}")]
    assert alone[0] in (["array"], [["array"]]) and alone[2] == {"l": [1, 2], "n": 2.5, "s": "é!"}, alone
    assert json.pipeline().type("{d}", "$.l").numincrby("{d}", "$.n", 0).get("{d}").execute() == alone
    assert json.clear("{d}", "$.l") == json.delete("{d}", "$.s") == json.forget("{d}") == 1
    assert json.get("{d}") is None
