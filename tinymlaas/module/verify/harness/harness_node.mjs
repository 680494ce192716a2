// harness_streams.c and port_host.c for WebAssembly: node harness_node.mjs NAME
import { existsSync, readFileSync, writeFileSync } from "node:fs";

const PAINT = 0xa5;
const [SCRIPTED, RESET, FILL] = [2 ** 31, 1 << 16, 2 << 16];
const name = process.argv[2];
const stream = readFileSync("inputs.bin");
const budget = existsSync("stopwatch") ? Number(readFileSync("stopwatch", "ascii")) / 1e3 : 0;
const { exports } = new WebAssembly.Instance(new WebAssembly.Module(readFileSync(`${name}.wasm`)));
const [init, input, invoke, output, reset] = ["init", "input", "invoke", "output", "reset"].map(
  (what) => exports[`${name}_${what}`],
);
const memory = Buffer.from(exports.memory.buffer);
const stack = memory.subarray(0, exports.__global_base.value); // it lies before all data
const table = exports.tinymlaas_module.value;
const arena = memory.subarray(memory.readUInt32LE(table)).subarray(0, memory.readUInt32LE(table + 4));
const answer = [];
let at = 0;

const read = (size) => stream.subarray(at, (at += size));
const number = () => read(4).readUInt32LE();
const writeOffset = (at) => answer.push(Buffer.from(Int32Array.of(at - arena.byteOffset).buffer));

function check(what, status) {
  if (status !== 0) throw new Error(`${what} returned ${status}`);
}

/** Fills the arena and its guard; returns a function that finds a changed byte of the guard. */
function fill(garbage, guard) {
  const bytes = Buffer.alloc(Math.max(arena.length, guard), garbage);
  for (let i = 0, state = garbage; garbage > 255 && i < bytes.length; i++) {
    state ^= (state << 7) & 0xffff;
    state ^= state >> 9;
    bytes[i] = state ^= (state << 8) & 0xffff;
  }
  const guards = [arena.byteOffset + arena.length, arena.byteOffset - guard];
  bytes.copy(arena);
  for (const begin of guards) bytes.copy(memory, begin, 0, guard);
  return () => {
    for (const begin of guards) {
      for (let i = 0; i < guard; i++) if (memory[begin + i] !== bytes[i]) return begin + i;
    }
    return arena.byteOffset;
  };
}

function shortest() {
  const kept = Buffer.from(arena);
  let least = Infinity;
  for (let calls = 0, spent = 0; calls < 4 || spent < budget; calls++) {
    const start = performance.now();
    invoke();
    least = Math.min(least, performance.now() - start);
    if (calls > 0) spent += least + 1e-3; // the first call compiles
    arena.set(kept);
  }
  return Math.round(least * 1e6);
}

function measure(what, call, nanoseconds = 0) {
  stack.fill(PAINT);
  const status = call();
  check(what, status === -1000 ? 0 : status); // TINYMLAAS_NOT_FINITE: the outputs show it
  let untouched = 0;
  while (stack[untouched] === PAINT) untouched++;
  const words = Uint32Array.of(0, nanoseconds, nanoseconds / 2 ** 32, stack.length - untouched);
  answer.push(Buffer.from(words.buffer));
}

try {
  const [samples, inputs, outputs] = [number(), number(), number()];
  const scripted = samples >= SCRIPTED;
  const guard = scripted ? number() : 0;
  const start = () => init(arena.byteOffset);
  let changed = fill(PAINT, guard);
  measure("nothing", () => 0);
  measure("init", start);
  for (let i = 0; scripted && i < inputs + outputs; i++) {
    writeOffset(i < inputs ? input(i) : output(i - inputs));
  }
  for (let sample = 0; sample < samples % SCRIPTED; sample++) {
    const order = scripted ? number() : 0;
    if (order & FILL) {
      changed = fill(order & 0xffff, guard);
      check("init", start());
    }
    if (order & RESET) check("init", (reset ?? start)());
    for (let i = 0; i < inputs; i++) memory.set(read(number()), input(i));
    measure("invoke", invoke, budget && shortest());
    for (let i = 0; i < outputs; i++) {
      answer.push(Buffer.from(memory.subarray(output(i), output(i) + number())));
    }
    if (scripted) writeOffset(changed());
  }
  writeFileSync("outputs.bin", Buffer.concat(answer));
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
}
