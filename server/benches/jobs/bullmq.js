// Prints how many empty jobs BullMQ adds and runs each second. Argument: the port of a server.
const { Queue, Worker } = require('bullmq');

const JOBS = 10_000;
const CONCURRENCY = 20;
const connection = { host: '127.0.0.1', port: Number(process.argv[2]), maxRetriesPerRequest: null };

async function main() {
  const queue = new Queue('bench', { connection });
  await queue.waitUntilReady();
  const startedAt = performance.now();
  const add = async () => {
    for (let n = 0; n < JOBS / CONCURRENCY; n += 1) await queue.add('job', { n }, { removeOnComplete: 1_000 });
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, add));
  let completed = 0;
  new Worker('bench', async () => {}, { connection, concurrency: CONCURRENCY }).on('completed', () => {
    completed += 1;
    if (completed < JOBS) return;
    console.log((JOBS * 1_000) / (performance.now() - startedAt));
    process.exit(0);
  });
}

main();
