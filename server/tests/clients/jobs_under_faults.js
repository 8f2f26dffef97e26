// BullMQ flows across two tagged queues while nodes freeze and restart. Every parent must get its children's results.
//
// Arguments: as for jobs_under_faults.py.
const assert = require('node:assert');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { FlowProducer, Worker } = require('bullmq');

const [port, directory, name] = process.argv.slice(2);
const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null, retryStrategy: () => 200 };

async function main() {
  const sums = new Map();
  const options = { connection, concurrency: 4, lockDuration: 10_000, stalledInterval: 2_000, maxStalledCount: 9 };
  const producer = new FlowProducer({ connection });
  const children = new Worker('{children}', async (job) => job.data.n, options);
  const parents = new Worker('{parents}', async (job) => {
    sums.set(job.data.n, Object.values(await job.getChildrenValues()).reduce((sum, n) => sum + n, 0));
    fs.appendFileSync(`${directory}/${name}`, `${job.data.n}\n`);
  }, options);
  for (const emitter of [producer, children, parents]) emitter.on('error', (error) => console.error(error.message));
  const expected = new Map();
  for (let n = 0; !fs.existsSync(`${directory}/stop`); n += 1) {
    const child = { name: 'child', queueName: '{children}', data: { n } };
    const add = () => producer.add({ name: 'parent', queueName: '{parents}', data: { n }, children: [child, child] })
      // ioredis does not send a transaction again.
      .catch((error) => (error.name === 'AbortError' ? add() : Promise.reject(error)));
    await add();
    expected.set(n, 2 * n);
    // On a slow disk the workers are slower than the producer.
    do await sleep(300); while (expected.size - sums.size > 20 && !fs.existsSync(`${directory}/stop`));
  }
  for (let waited = 0; waited < 600 && sums.size < expected.size; waited += 1) await sleep(100);
  assert.deepStrictEqual(sums, expected);
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
