// node-redis' json in RESP2 and RESP3: node node_redis_json.js PORT ..

const assert = require('node:assert/strict');
const { createClient } = require('redis');

async function check(RESP) {
  const client = await createClient({ socket: { port: Number(process.argv.at(-1)), host: '127.0.0.1' }, RESP }).connect();
  const { json } = client;
  assert.equal(await json.set('d', '$', { n: 1, s: 'a', l: [1], t: true }), 'OK');
  assert.deepEqual(await json.get('d', { path: '$.l' }), [[1]]);
  assert.deepEqual(await json.numIncrBy('d', '$.n', 1.5), [2.5]);
  assert.deepEqual(await json.type('d', { path: '$.n' }), ['number']);
  assert.deepEqual(await json.strAppend('d', 'b', { path: '$.s' }), [2]);
  assert.deepEqual(await json.toggle('d', '$.t'), [0]);
  assert.deepEqual(await json.arrAppend('d', '$.l', 2, 3), [3]);
  assert.deepEqual(await json.arrPop('d', { path: '$.l' }), [3]);
  assert.deepEqual(await json.objKeys('d'), ['l', 'n', 's', 't']);
  assert.equal(await json.merge('d', '$', { t: null }), 'OK');
  assert.deepEqual(await json.mGet(['d', 'none'], '$.n'), [[2.5], null]);
  const replies = await client.multi().json.type('d', { path: '$.n' }).json.numIncrBy('d', '$.n', 1).json.get('d').exec();
  assert.deepEqual(replies, [['number'], [3.5], { l: [1, 2], n: 3.5, s: 'ab' }]);
  assert.equal(await json.del('d'), 1);
  await client.close();
}

check(2).then(() => check(3));
