/* The harness over two streams: run the module on every sample of the input stream, write what comes out.
 *
 * In:  the numbers of samples, inputs and outputs; then for each sample the size and the bytes of
 *      every input, and the size of every output.
 * Out: the measurement of an empty call and that of init; then for each sample its measurement
 *      and the bytes of every output. All numbers are 32 bits, little-endian.
 *
 * If the number of samples has the bit SCRIPTED, both streams have more:
 * In:  after the three numbers, the bytes of the guard on each side of the arena; before each
 *      sample its order, and after the order LOAD the arena's bytes.
 * Out: after init, the offset of every input and output; after each sample's outputs, the offset
 *      of a byte of the guard that has changed, or 0, and with the order SHOW the arena's bytes;
 *      after the last of them, if the number of samples has the bit SAVED, the arena's bytes.
 */
#include "module_table.h"
#include "port.h"

#include <stddef.h>

#define SCRIPTED 0x80000000ul
#define SAVED 0x40000000ul
/* What an order asks for: SHOW after the inference, the others before it. Its lower half is the
 * garbage of FILL. */
enum { RESET = 1, FILL = 2, LOAD = 4, SHOW = 8 };

static uint8_t scripted;
static uint16_t guard_bytes, garbage;

static int32_t empty_call(void) { return 0; }

static int32_t init_call(void) { return tinymlaas_module.init(tinymlaas_module.arena); }

static uint32_t read_number(void) {
  uint32_t number;
  port_read(&number, sizeof number);
  return number;
}

static void write_number(uint32_t number) { port_write(&number, sizeof number); }

static void write_measurement(const struct measurement *m) {
  const uint32_t words[4] = {(uint32_t)m->status, m->ticks.fine, m->ticks.coarse, m->stack};
  port_write(words, sizeof words);
}

static uint8_t *arena_at(ptrdiff_t offset) { return (uint8_t *)tinymlaas_module.arena + offset; }

static void write_offset(const void *place) {
  write_number((uint32_t)(int32_t)((const uint8_t *)place - arena_at(0)));
}

/* Garbage below 256 is that byte, again and again; any other is the seed of Marsaglia's xorshift. */
static uint16_t next(uint16_t state) {
  if (garbage > 255) {
    state ^= (uint16_t)(state << 7);
    state ^= state >> 9;
    state ^= (uint16_t)(state << 8);
  }
  return state;
}

static void fill_span(uint8_t *byte, size_t size) {
  for (uint16_t state = garbage; size != 0; size--) {
    *byte++ = (uint8_t)(state = next(state));
  }
}

/* A module must not rely on what the arena holds, nor on what lies around it. */
static void fill(uint16_t with) {
  garbage = with;
  fill_span(arena_at(-(ptrdiff_t)guard_bytes), guard_bytes);
  fill_span(arena_at(0), tinymlaas_module.arena_bytes);
  fill_span(arena_at(tinymlaas_module.arena_bytes), guard_bytes);
}

static const uint8_t *changed_in(const uint8_t *byte) {
  for (uint16_t state = garbage, left = guard_bytes; left != 0; left--, byte++) {
    if (*byte != (uint8_t)(state = next(state))) {
      return byte;
    }
  }
  return NULL;
}

static void write_guard(void) {
  const uint8_t *byte = changed_in(arena_at(tinymlaas_module.arena_bytes));
  if (byte == NULL) {
    byte = changed_in(arena_at(-(ptrdiff_t)guard_bytes));
  }
  write_offset(byte == NULL ? arena_at(0) : byte);
}

static void check_init(int32_t status) {
  if (status != 0) {
    port_fail("init returned", (uint32_t)status, 0, 0);
  }
}

/* Returns whether the arena is to be shown. */
static uint8_t obey(uint32_t order) {
  const uint8_t what = (uint8_t)(order >> 16);
  if (what & FILL) {
    fill((uint16_t)order);
    check_init(init_call());
  }
  if (what & LOAD) {
    port_read(tinymlaas_module.arena, tinymlaas_module.arena_bytes);
  }
  if (what & RESET) {
    check_init(tinymlaas_restart());
  }
  return what & SHOW;
}

static void run_sample(uint32_t inputs, uint32_t outputs) {
  const struct module_table *module = &tinymlaas_module;
  struct measurement m;
  for (uint32_t i = 0; i < inputs; i++) {
    const uint32_t size = read_number();
    void *to = module->input(i);
    if (to == 0) {
      port_fail("the module has no input", i, 0, 0);
    }
    port_read(to, size);
  }
  measure(module->invoke, &m);
  write_measurement(&m);
  if (m.status != 0) {
    port_fail("invoke returned", (uint32_t)m.status, 0, 0);
  }
  for (uint32_t i = 0; i < outputs; i++) {
    const void *from = module->output(i);
    const uint32_t size = read_number();
    if (from == 0) {
      port_fail("the module has no output", i, 0, 0);
    }
    port_write(from, size);
  }
}

void tinymlaas_harness(void) {
  const struct module_table *module = &tinymlaas_module;
  struct measurement m;
  uint32_t samples, inputs, outputs;
  port_open();
  samples = read_number();
  inputs = read_number();
  outputs = read_number();
  scripted = (samples & SCRIPTED) != 0;
  guard_bytes = scripted ? (uint16_t)read_number() : 0;
  fill(0xA5);
  ticks_start();
  measure(empty_call, &m); /* a first call, so that one-time work is not measured */
  measure(empty_call, &m);
  write_measurement(&m);
  measure(init_call, &m);
  write_measurement(&m);
  check_init(m.status);
  if (module->input(inputs) != 0 || module->output(outputs) != 0) {
    port_fail("the module has more inputs or outputs than its manifest", 0, 0, 0);
  }
  for (uint32_t i = 0; scripted && i < inputs + outputs; i++) {
    write_offset(i < inputs ? module->input(i) : module->output(i - inputs));
  }
  for (; (samples & ~(SCRIPTED | SAVED)) != 0; samples--) {
    const uint8_t show = scripted ? obey(read_number()) : 0;
    run_sample(inputs, outputs);
    if (scripted) {
      write_guard();
    }
    if (show) {
      port_write(module->arena, module->arena_bytes);
    }
  }
  if (samples & SAVED) {
    port_write(module->arena, module->arena_bytes);
  }
  port_finish();
}
