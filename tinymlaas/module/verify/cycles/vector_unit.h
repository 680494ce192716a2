/* Runs the model of an ESP32's vector unit on the host, as a part of trace_plugin.c.
 *
 * The harness has the same model, but there QEMU simulates it too, which takes 200 instructions for
 * one. So when the handler of a trap reaches `tinymlaas_run_on_host`, this runs the model on the
 * handler's frame and on the machine's memory, and leaves the number of instructions in the frame.
 * While that number is 0, the handler calls its own model.
 *
 * VECTOR_MODEL is the model's file. The plugin's argument has hexadecimal addresses:
 *   "vector=" tinymlaas_run_on_host ":" tinymlaas_vector_frame ":" tinymlaas_pie_version, or 0,
 *   and for each of two blocks of memory ":" its begin ":" its end.
 */
#include "../harness/port.h"

void qemu_plugin_register_vcpu_insn_exec_cb(void *, void (*)(unsigned, void *), int, void *);

enum { MEMORIES = 2 };
static struct {
  struct range range;
  uint8_t *bytes; /* known once QEMU has translated code in it */
} memories[MEMORIES];
static uint32_t handler_address, frame_address, version_address;
static uint32_t trapped_at;

void port_fail(const char *why, uint32_t a, uint32_t b, uint32_t c) {
  fprintf(stderr, "%s 0x%08" PRIx32 " 0x%08" PRIx32 " 0x%08" PRIx32 "\n", why, a, b, c);
  _Exit(1);
}

/* Returns the host's pointer to `address`. A block is aligned, so a whole vector lies in it. */
static inline void *find_memory(uint32_t address) {
  for (int i = 0; i < MEMORIES; i++) {
    if (within(memories[i].range, address)) return memories[i].bytes + (address - memories[i].range.begin);
  }
  port_fail("trap: first vector instruction, address without memory =", trapped_at, address, 0);
}

#define MEMORY(address) find_memory(address)
#define REPORT(what, address) \
  do { \
    if (state == TRACING) trace_report(what, address); \
  } while (0)
#include VECTOR_MODEL

static void on_trap(unsigned cpu, void *unused) {
  struct frame *const frame = find_memory(frame_address);
  trapped_at = frame->pc;
#ifdef INSTRUCTIONS /* the ESP32-P4 */
  tinymlaas_pie_version = *(const int32_t *)find_memory(version_address);
  frame->x[0] = tinymlaas_run_pie(frame);
#else
  ((uint32_t *)(frame + 1))[1] = tinymlaas_run_pie(frame);
#endif
}

static void watch_for_traps(void *translated, size_t count) {
  for (size_t i = 0; i < count; i++) {
    void *instruction = qemu_plugin_tb_get_insn(translated, i);
    const uint32_t address = (uint32_t)qemu_plugin_insn_vaddr(instruction);
    uint8_t *bytes = (uint8_t *)qemu_plugin_insn_haddr(instruction);
    int knows_all = 1;
    for (int m = 0; m < MEMORIES; m++) {
      if (bytes && !memories[m].bytes && within(memories[m].range, address)) {
        memories[m].bytes = bytes - (address - memories[m].range.begin);
      }
      knows_all &= memories[m].bytes || !length(memories[m].range);
    }
    if (address == handler_address && knows_all) {
      qemu_plugin_register_vcpu_insn_exec_cb(instruction, on_trap, NO_REGISTERS, NULL);
    }
  }
}

/* Returns whether the plugin's `argument` has the addresses. */
static int start_vector_unit(const char *argument) {
#define NEXT ":%" SCNx32
  return sscanf(argument, "vector=%" SCNx32 NEXT NEXT NEXT NEXT NEXT NEXT, &handler_address,
                &frame_address, &version_address, &memories[0].range.begin, &memories[0].range.end,
                &memories[1].range.begin, &memories[1].range.end) >= 5;
}
