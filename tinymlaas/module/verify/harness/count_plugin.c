/* A plugin for qemu-user: at each mark() of port_host.c it writes the number of instructions
 * executed so far as a line of "counts.out". */
#include <inttypes.h>
#include <stdio.h>

/* QEMU's interface (docs/devel/tcg-plugins.rst). Distributions do not ship its header. */
typedef uint64_t plugin_id, word;
typedef void on_call(plugin_id, unsigned, int64_t, word, word, word, word, word, word, word, word);
void qemu_plugin_register_vcpu_tb_trans_cb(plugin_id, void (*)(plugin_id, void *));
void qemu_plugin_register_vcpu_tb_exec_cb(void *, void (*)(unsigned, void *), int, void *);
void qemu_plugin_register_vcpu_syscall_cb(plugin_id, on_call *);
size_t qemu_plugin_tb_n_insns(const void *);
int qemu_plugin_version = API_VERSION;

static FILE *out;
static uint64_t instructions;

static void on_block(unsigned cpu, void *count) { instructions += (uintptr_t)count; }

static void on_translation(plugin_id id, void *block) {
  qemu_plugin_register_vcpu_tb_exec_cb(block, on_block, 0, (void *)qemu_plugin_tb_n_insns(block));
}

static void on_system_call(plugin_id id, unsigned cpu, int64_t number, word first, word a2, word a3,
                           word a4, word a5, word a6, word a7, word a8) {
  if (first == 0x746D6C61) {
    fprintf(out, "%" PRIu64 "\n", instructions);
    fflush(out);
  }
}

int qemu_plugin_install(plugin_id id, const void *info, int argc, char **argv) {
  out = fopen("counts.out", "w");
  if (!out) return 1;
  qemu_plugin_register_vcpu_tb_trans_cb(id, on_translation);
  qemu_plugin_register_vcpu_syscall_cb(id, on_system_call);
  return 0;
}
