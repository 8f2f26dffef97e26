// Bull and BullMQ with large payloads, bulk adds, flows and retries. Every job must run, as often as it should.
//
// Arguments: the port of a node, and the prefix of its keys.
const assert = require('node:assert');
const { setTimeout: sleep } = require('node:timers/promises');
const Bull = require('bull');
const { FlowProducer, Queue, Worker } = require('bullmq');

const [port, prefix] = process.argv.slice(2);
const connection = { host: '127.0.0.1', port: Number(port) };
const JOBS = 40;
const numbers = [...Array(JOBS).keys()];
const payload = (n) => 'x'.repeat([10, 20_000, 200_000][n % 3]) + n;
const failures = [];

// Every fifth job fails once.
function counter() {
  const runs = numbers.map(() => 0);
  const run = async ({ data }) => {
    assert.strictEqual(data.payload, payload(data.n));
    runs[data.n] += 1;
    if (data.n % 5 === 0 && runs[data.n] === 1) throw new Error('once');
    return data.n;
  };
  return { runs, run };
}

const expectedRuns = numbers.map((n) => (n % 5 === 0 ? 2 : 1));
const job = (n) => ({ data: { n, payload: payload(n) }, opts: { attempts: 2, backoff: 50 } });

async function untilCompleted(queue, count) {
  for (let waited = 0; waited < 600 && (await queue.getCompletedCount()) < count; waited += 1) await sleep(100);
  const { completed, failed, waiting, active, delayed } = await queue.getJobCounts();
  assert.deepStrictEqual({ completed, failed, waiting, active, delayed }, { completed: count, failed: 0, waiting: 0, active: 0, delayed: 0 });
}

async function bull() {
  const queue = new Bull('bulk', { redis: connection, prefix }).on('error', (error) => failures.push(error.message));
  // The first use of a script on a connection is EVAL, and the others in the same MULTI are EVALSHA.
  await queue.addBulk(numbers.map(job));
  assert.strictEqual(await queue.getWaitingCount(), JOBS);
  const { runs, run } = counter();
  queue.process(4, run);
  await untilCompleted(queue, JOBS);
  assert.deepStrictEqual(runs, expectedRuns);
}

async function flows() {
  const shared = { connection: { ...connection, maxRetriesPerRequest: null }, prefix };
  const children = numbers.map((n) => ({ name: 'child', queueName: 'children', ...job(n) }));
  await new FlowProducer(shared).add({ name: 'parent', queueName: 'parents', children });
  assert.strictEqual(await new Queue('children', shared).getWaitingCount(), JOBS);
  const { runs, run } = counter();
  let results;
  const workers = [
    new Worker('children', run, { ...shared, concurrency: 4 }),
    new Worker('parents', async (parent) => { results = Object.values(await parent.getChildrenValues()); }, shared),
  ];
  for (const worker of workers) worker.on('error', (error) => failures.push(error.message));
  await untilCompleted(new Queue('parents', shared), 1);
  await untilCompleted(new Queue('children', shared), JOBS);
  assert.deepStrictEqual(runs, expectedRuns);
  assert.deepStrictEqual(results.sort((one, other) => one - other), numbers);
}

Promise.all([bull(), flows()]).then(() => assert.deepStrictEqual(failures, [])).then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
