// BullMQ or Redlock on one side of a netsplit.
//
// Arguments: as for split_jobs.py.
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');
const { default: Redlock } = require('redlock');

const [port, directory, framework, task] = process.argv.slice(2);
const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null };
const record = (file, job) => fs.appendFileSync(`${directory}/${framework}.${file}`, `${job}\n`);
const ignoreRefusal = (error) => { if (!/NOQUORUM|quorum/.test(error.message)) throw error; };

async function work() {
  const worker = new Worker('split', async (job) => record('ran', job.data.name), { connection, runRetryDelay: 200 });
  worker.on('error', ignoreRefusal);
  while (!fs.existsSync(`${directory}/stop`)) await sleep(100);
}

async function offerJobs() {
  const queue = new Queue('split', { connection });
  for (let n = 0; n < 10; n += 1) {
    const name = `${task}-${n}`;
    await queue.add('job', { name }).then(() => record('acknowledged', name), ignoreRefusal);
  }
}

// All who ask after the first round want the same seats.
async function takeSeats() {
  const redlock = new Redlock([new Redis(connection)], { retryCount: 0 });
  for (let n = 0; n < 10; n += 1) {
    const seat = `seat-${task === 'before' ? n : 10 + n}`;
    await redlock.acquire([seat], 600_000).then(() => ['acknowledged', 'ran'].forEach((file) => record(file, seat)), ignoreRefusal);
  }
}

const tasks = task === 'work' ? { bullmq: work, redlock: async () => {} } : { bullmq: offerJobs, redlock: takeSeats };
tasks[framework]().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
