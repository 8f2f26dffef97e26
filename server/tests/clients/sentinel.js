// ioredis and node-redis through Sentinel: each writes every line of the input to the master, and prints it as a replica has it.
// Arguments: the ports of the nodes.
'use strict';
const { createInterface } = require('node:readline');
const Redis = require('ioredis');
const { createSentinel } = require('redis');

const name = 'mymaster';
const sentinels = process.argv.slice(2).map((port) => ({ host: '127.0.0.1', port: Number(port) }));

async function main() {
  const [master, replica] = ['master', 'slave'].map((role) => new Redis({ name, sentinels, role, maxRetriesPerRequest: null }));
  const both = createSentinel({ name, sentinelRootNodes: sentinels, replicaPoolSize: 1 });
  // Each reports the connections that it has lost, and goes on.
  for (const client of [master, replica, both]) client.on('error', (error) => console.error(error.message));
  await both.connect();

  for await (const line of createInterface({ input: process.stdin })) {
    await master.set('ioredis', line);
    await both.set('node-redis', line);
    console.log(await replica.get('ioredis'), await both.get('node-redis'));
  }
  process.exit(0);
}

main();
