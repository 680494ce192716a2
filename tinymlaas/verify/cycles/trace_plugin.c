/* A QEMU plugin that runs the tracer, and then removes itself. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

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
unsigned qemu_plugin_mem_size_shift(uint32_t);
void qemu_plugin_reset(plugin_id, void (*)(plugin_id));
int qemu_plugin_version = API_VERSION;

static plugin_id self;
static FILE *out;

static void *zeroed(size_t count, size_t size) {
  void *memory = calloc(count, size);
  if (!memory) abort();
  return memory;
}

static void write_text(const char *text) { fputs(text, out); }

static void end_trace(void) {
  fclose(out);
  qemu_plugin_reset(self, NULL); /* further samples run at full speed */
}

static void on_access(unsigned cpu, uint32_t info, uint64_t wide, void *unused) {
  const uint32_t address = (uint32_t)wide;
  trace_access(address, address & 3 && address & ((1u << qemu_plugin_mem_size_shift(info)) - 1));
}

static void on_block(unsigned cpu, void *block) { trace_block(block); }

static void on_translation(plugin_id id, void *translated) {
  const size_t count = qemu_plugin_tb_n_insns(translated);
  if (count == 0) return;
  void *last = qemu_plugin_tb_get_insn(translated, count - 1);
  const uint32_t begin = (uint32_t)qemu_plugin_insn_vaddr(qemu_plugin_tb_get_insn(translated, 0));
  const uint32_t end = (uint32_t)(qemu_plugin_insn_vaddr(last) + qemu_plugin_insn_size(last));
  if (!is_traced(begin, end)) return;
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

int qemu_plugin_install(plugin_id id, const void *info, int argc, char **argv) {
  FILE *in = fopen("trace.in", "r");
  out = fopen("trace.out", "w");
  if (!in || !out || fseek(in, 0, SEEK_END) != 0) return 1;
  uint32_t *settings = zeroed((size_t)ftell(in) + 1, sizeof *settings);
  size_t count = 0;
  rewind(in);
  while (fscanf(in, "%" SCNx32, &settings[count]) == 1) count++;
  fclose(in);
  if (count < FIXED_SETTINGS) return 1;
  start_tracer(settings, count);
  self = id;
  qemu_plugin_register_vcpu_tb_trans_cb(id, on_translation);
  return 0;
}
