// The package beside Yjs and Loro: npm run bench -- [RUNS] [WORDS OF A WORKLOAD]
//
// Each figure is the median of RUNS new processes, after a warm-up with a hundredth of the work. Dotted waits until each edit is
// stored, in memory. Loading includes reading the whole value. Memory is the growth of the heap and of WebAssembly's memory.

import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { LIBRARIES } from "./libraries.js";
import { WORKLOADS } from "./workloads.js";

const FIGURES = ["edit ms", "load ms", "memory MB", "stored KB"];

async function timed(work) {
  const start = performance.now();
  await work();
  return performance.now() - start;
}

// Node's figures leave out the memory of WebAssembly.
const instances = [];
const { Instance, instantiate } = WebAssembly;
WebAssembly.Instance = new Proxy(Instance, { construct: (_, given) => instances[instances.push(new Instance(...given)) - 1] });
WebAssembly.instantiate = async (...given) => {
  const result = await instantiate(...given);
  instances.push(result.instance);
  return result;
};

function usedMb() {
  globalThis.gc();
  globalThis.gc();
  const { heapUsed, external } = process.memoryUsage();
  return instances.reduce((sum, it) => sum + (it.exports.memory?.buffer.byteLength ?? 0), heapUsed + external) / 1e6;
}

async function play(document, edits) {
  for (const steps of edits) await document.edit(steps);
}

/** Runs in a process of its own. */
async function measure(phase, library, workload, file) {
  const open = await LIBRARIES[library]();
  const small = await open();
  await play(small, WORKLOADS[workload](0.01));
  (await open(await small.save())).read();
  if (phase === "edit") {
    const [document, edits] = [await open(), WORKLOADS[workload](1)];
    const ms = await timed(() => play(document, edits));
    const saved = await document.save();
    writeFileSync(file, saved);
    return { "edit ms": ms, "stored KB": saved.length / 1e3 };
  }
  const saved = readFileSync(file);
  const before = usedMb();
  const ms = await timed(async () => (globalThis.loaded = await open(saved)).read());
  return { "load ms": ms, "memory MB": Math.max(0, usedMb() - before) };
}

function compare(runs, words) {
  const directory = mkdtempSync(join(tmpdir(), "dotted-bench-"));
  const inChild = (...given) => JSON.parse(execFileSync(process.execPath, ["--expose-gc", process.argv[1], ...given, join(directory, "saved")]));
  const libraries = Object.keys(LIBRARIES);
  const ratios = { "edit ms": [], "load ms": [] };
  console.log([libraries.join(" / "), ...FIGURES].join("\t"));
  for (const workload of Object.keys(WORKLOADS).filter((name) => name.includes(words))) {
    const once = (library) => ({ ...inChild("edit", library, workload), ...inChild("load", library, workload) });
    const results = Array.from({ length: runs }, () => libraries.map(once));
    const medians = (figure) => libraries.map((_, at) => results.map((run) => run[at][figure]).sort((x, y) => x - y)[runs >> 1]);
    console.log([workload, ...FIGURES.map((figure) => medians(figure).map((it) => it.toFixed(it < 20 ? 1 : 0)).join(" / "))].join("\t"));
    Object.entries(ratios).forEach(([figure, all]) => all.push(medians(figure)[0] / medians(figure)[1]));
  }
  for (const [figure, all] of Object.entries(ratios)) {
    const mean = all.reduce((product, ratio) => product * ratio) ** (1 / all.length);
    console.log(`${figure}, geometric mean of dotted / yjs\t${mean.toFixed(2)}`);
  }
  rmSync(directory, { recursive: true });
}

const given = process.argv.slice(2);
if (["edit", "load"].includes(given[0])) {
  console.log(JSON.stringify(await measure(...given)));
  process.exit();
}
compare(Number(given[0] ?? 3), given.slice(1).join(" "));
