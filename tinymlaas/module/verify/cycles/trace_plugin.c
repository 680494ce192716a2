/* A QEMU plugin that runs the tracer, and then removes it. With the macro VECTOR_MODEL it also runs
 * an ESP32's vector instructions, and traces only if there is a file "trace.in". */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_INSTRUCTIONS UINT64_C(3000000000)
#include "tracer.h"

/* QEMU's interface (docs/devel/tcg-plugins.rst). Distributions do not ship its header. */
typedef uint64_t plugin_id;
enum { NO_REGISTERS = 0, LOADS_AND_STORES = 3 };
void qemu_plugin_register_vcpu_tb_trans_cb(plugin_id, void (*)(plugin_id, void *));
void qemu_plugin_register_vcpu_tb_exec_cb(void *, void (*)(unsigned, void *), int, void *);
void qemu_plugin_register_vcpu_mem_cb(void *, void (*)(unsigned, uint32_t, uint64_t, void *), int,
                                      int, void *);
size_t qemu_plugin_tb_n_insns(const void *);
void *qemu_plugin_tb_get_insn(const void *, size_t);
uint64_t qemu_plugin_insn_vaddr(const void *);
size_t qemu_plugin_insn_size(const void *);
const uint8_t *qemu_plugin_insn_haddr(const void *);
unsigned qemu_plugin_mem_size_shift(uint32_t);
void qemu_plugin_reset(plugin_id, void (*)(plugin_id));
int qemu_plugin_version = API_VERSION;

static plugin_id self;
static FILE *out;
/* On an ESP32, the code that computes the instructions which QEMU lacks. It is not traced, but
 * pie_model.c and p4_pie_model.c report what they do, with loads of a byte at these offsets. */
enum { EMULATORS = 2, RAN_3_BYTES = 253, RAN_4_BYTES = 254, ACCESSED = 255 };
static struct range emulators[EMULATORS];
static struct block **emulated; /* by offset in the code */

static void *zeroed(size_t count, size_t size) {
  void *memory = calloc(count, size);
  if (!memory) abort();
  return memory;
}

static void write_text(const char *text) { fputs(text, out); }

static void listen_to_translations(plugin_id id);

static void end_trace(void) {
  fclose(out);
  qemu_plugin_reset(self, listen_to_translations); /* further samples run at full speed */
}

static void on_access(unsigned cpu, uint32_t info, uint64_t wide, void *unused) {
  const uint32_t address = (uint32_t)wide;
  trace_access(address, address & 3 && address & ((1u << qemu_plugin_mem_size_shift(info)) - 1));
}

static void on_block(unsigned cpu, void *block) { trace_block(block); }

static void trace_report(uintptr_t kind, uint32_t address) {
  if (kind == ACCESSED) {
    trace_access(address, 0);
  } else if (within(code, address)) {
    struct block **const block = &emulated[address - code.begin];
    if (!*block) {
      *block = zeroed(1, sizeof **block + sizeof address);
      (*block)->addresses[0] = address;
      (*block)->end = address + (kind == RAN_4_BYTES ? 4 : 3);
      (*block)->count = 1;
    }
    trace_block(*block);
  }
}

static void on_report(unsigned cpu, uint32_t info, uint64_t address, void *kind) {
  trace_report((uintptr_t)kind, (uint32_t)address);
}

#ifdef VECTOR_MODEL
#include "vector_unit.h"
#endif

static int is_thumb, is_xtensa;

/* Returns the offset of a report: of L8UI on Xtensa, or of LBU into x0 on RISC-V. Else it is 0. */
static uintptr_t kind_of_report(const uint8_t *bytes) {
  if (is_xtensa) return (bytes[0] & 15) == 2 && bytes[1] >> 4 == 0 ? bytes[2] : 0;
  return bytes[0] == 0x03 && (bytes[1] & 0x7F) == 0x40 ? bytes[3] << 4 | bytes[2] >> 4 : 0;
}

static void listen_to_reports(void *translated, size_t count) {
  for (size_t i = 0; i < count; i++) {
    void *instruction = qemu_plugin_tb_get_insn(translated, i);
    const uint8_t *bytes = qemu_plugin_insn_haddr(instruction);
    if (bytes && kind_of_report(bytes) >= RAN_3_BYTES) {
      void *kind = (void *)kind_of_report(bytes);
      qemu_plugin_register_vcpu_mem_cb(instruction, on_report, NO_REGISTERS, LOADS_AND_STORES, kind);
    }
  }
}

/* QEMU's Xtensa core does not know that some vector instructions have four bytes. Its Arm core
   gives a wrong size for the instruction before one that crosses a page, which would look like a jump.
   A Thumb instruction has four bytes if its first five bits are 11101 or more (Arm DDI 0406, A6.1). */
static size_t size_of(void *instruction) {
  const uint8_t *bytes = is_xtensa || is_thumb ? qemu_plugin_insn_haddr(instruction) : NULL;
  if (bytes && is_thumb) return bytes[1] >= 0xE8 ? 4 : 2;
  return bytes && (bytes[0] & 14) == 14 ? 4 : qemu_plugin_insn_size(instruction);
}

static void on_translation(plugin_id id, void *translated) {
  const size_t count = qemu_plugin_tb_n_insns(translated);
#ifdef VECTOR_MODEL
  watch_for_traps(translated, count);
#endif
  if (count == 0 || state == DONE) return;
  void *last = qemu_plugin_tb_get_insn(translated, count - 1);
  const uint32_t begin = (uint32_t)qemu_plugin_insn_vaddr(qemu_plugin_tb_get_insn(translated, 0));
  const uint32_t end = (uint32_t)(qemu_plugin_insn_vaddr(last) + size_of(last));
  if (within(emulators[1], begin)) listen_to_reports(translated, count);
  if (!is_traced(begin, end) || within(emulators[0], begin) || within(emulators[1], begin)) return;
  struct block *block = zeroed(1, sizeof *block + count * sizeof *block->addresses);
  for (size_t i = 0; i < count; i++) {
    void *instruction = qemu_plugin_tb_get_insn(translated, i);
    block->addresses[i] = (uint32_t)qemu_plugin_insn_vaddr(instruction);
    if (!within(caller, begin)) {
      qemu_plugin_register_vcpu_mem_cb(instruction, on_access, NO_REGISTERS, LOADS_AND_STORES, NULL);
    }
  }
  block->end = end;
  block->count = (uint32_t)count;
  qemu_plugin_register_vcpu_tb_exec_cb(translated, on_block, NO_REGISTERS, block);
}

static void listen_to_translations(plugin_id id) {
  qemu_plugin_register_vcpu_tb_trans_cb(id, on_translation);
}

int qemu_plugin_install(plugin_id id, const void *info, int argc, char **argv) {
  FILE *in = fopen("trace.in", "r");
  listen_to_translations(id);
#ifdef VECTOR_MODEL
  if (argc != 1 || !start_vector_unit(argv[0])) return 1;
  if (!in) {
    state = DONE;
    return 0;
  }
#endif
  out = fopen("trace.out", "w");
  if (!in || !out || fseek(in, 0, SEEK_END) != 0) return 1;
  uint32_t *settings = zeroed((size_t)ftell(in) + 1, sizeof *settings);
  size_t count = 0;
  rewind(in);
  while (fscanf(in, "%" SCNx32, &settings[count]) == 1) count++;
  fclose(in);
  if (count < 2 * EMULATORS + FIXED_SETTINGS) return 1;
  for (int i = 0; i < EMULATORS; i++, settings += 2, count -= 2) { /* before the tracer's own */
    emulators[i] = (struct range){settings[0], settings[1]};
  }
  start_tracer(settings, count);
  if (length(emulators[0])) emulated = zeroed(length(code), sizeof *emulated);
  is_thumb = strcmp(*(const char *const *)info, "arm") == 0; /* qemu_info_t.target_name */
  is_xtensa = strcmp(*(const char *const *)info, "xtensa") == 0;
  self = id;
  return 0;
}
