// BullMQ under a steady load, until the key `stop` exists. Every job must run once.
//
// Argument: the port of a node. The key `progress:bullmq` counts the jobs.
const assert = require('node:assert');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');

const connection = { host: '127.0.0.1', port: Number(process.argv[2]) };

async function main() {
  const client = new Redis(connection);
  const queue = new Queue('steady', { connection });
  const runs = [];
  const failures = [];
  const worker = new Worker('steady', async (job) => { runs.push(job.data.n); }, { connection, concurrency: 4 });
  worker.on('error', (error) => failures.push(error.message));
  let count = 0;
  for (; !(await client.exists('stop')); count += 1) {
    await queue.add('count', { n: count }, { delay: count % 5 === 0 ? 50 : 0 });
    await client.incr('progress:bullmq');
    await sleep(20);
  }
  for (let waited = 0; waited < 600 && (await queue.getCompletedCount()) < count; waited += 1) await sleep(100);
  assert.deepStrictEqual(failures, []);
  assert.deepStrictEqual(runs.sort((one, other) => one - other), [...Array(count).keys()]);
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
