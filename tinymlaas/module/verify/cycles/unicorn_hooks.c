/* The hooks that simulators/unicorn_script.py gives Unicorn; in Python they would be too slow.
 *
 * They count instructions, run the tracer, and raise the faults that Unicorn lacks. They use no C
 * library, since zig would first have to build one: the script lends them what they need.
 */
#define MAX_INSTRUCTIONS UINT64_C(400000000)
#include "tracer.h"

#ifdef _WIN32
#define EXPORT __declspec(dllexport)
int DllMainCRTStartup(void *library, unsigned reason, void *reserved) { return 1; }
#else
#define EXPORT __attribute__((visibility("default")))
#endif

/* An instruction matches if its bits in `mask` are `value`. A mask of 0 ends a list. */
struct pattern {
  uint32_t mask, value;
};

enum { NO_FAULT, ABSENT_INSTRUCTION, UNALIGNED_ACCESS };

/* As `Shared` in the script. */
static struct shared {
  void *(*allocate)(size_t size);
  void (*write)(const char *text, size_t size);
  int (*read_register)(void *engine, int number, void *value);
  int (*write_register)(void *engine, int number, const void *value);
  int (*stop)(void *engine);
  const uint8_t *flash;
  uint64_t *instructions;
  const struct pattern *absent, *word_aligned;
  struct range image;
  int32_t thumb, pc_register, epsr_register;
  uint32_t fault, fault_address, traced;
} *shared;

static struct block **blocks; /* by their offset in the image, in halfwords */
static int tracing;
static char text_buffer[1 << 16];
static size_t text_bytes;

void *memset(void *to, int value, size_t size) {
  for (volatile char *at = to; size--;) *at++ = (char)value;
  return to;
}

static void *zeroed(size_t count, size_t size) { return shared->allocate(count * size); }

static void flush_text(void) {
  shared->write(text_buffer, text_bytes);
  text_bytes = 0;
}

static void write_text(const char *text) {
  while (*text) {
    if (text_bytes == sizeof text_buffer) flush_text();
    text_buffer[text_bytes++] = *text++;
  }
}

static void end_trace(void) {
  flush_text();
  shared->traced = 1;
}

static uint32_t halfword_at(uint32_t address) {
  if (!within(shared->image, address + 1)) return 0;
  const uint8_t *bytes = shared->flash + (address - shared->image.begin);
  return bytes[0] | (uint32_t)bytes[1] << 8;
}

static uint32_t instruction_bytes(uint32_t address) {
  const uint32_t first = halfword_at(address);
  return (shared->thumb ? first >= 0xE800 : (first & 3) == 3) ? 4 : 2;
}

static int matches(const struct pattern *pattern, uint32_t address) {
  const uint32_t bits = halfword_at(address) | halfword_at(address + 2) << 16;
  for (; pattern->mask; pattern++) {
    if ((bits & pattern->mask) == pattern->value) return 1;
  }
  return 0;
}

static void raise_fault(void *engine, uint32_t fault, uint32_t address) {
  if (shared->fault == NO_FAULT) shared->fault = fault, shared->fault_address = address;
  shared->stop(engine);
}

static struct block *decode_block(void *engine, uint32_t begin, uint32_t size) {
  struct block *block = zeroed(1, sizeof *block + size / 2 * sizeof *block->addresses);
  block->end = begin + size;
  for (uint32_t address = begin; address < block->end; address += instruction_bytes(address)) {
    block->addresses[block->count++] = address;
    if (matches(shared->absent, address)) raise_fault(engine, ABSENT_INSTRUCTION, address);
  }
  return block;
}

EXPORT void on_block(void *engine, uint64_t wide, uint32_t size, void *unused) {
  const uint32_t begin = (uint32_t)wide;
  if (size == 0 || !within(shared->image, begin)) return;
  struct block **known = &blocks[(begin - shared->image.begin) / 2];
  if (!*known || (*known)->end != begin + size) *known = decode_block(engine, begin, size);
  *shared->instructions += (*known)->count;
  if (tracing && is_traced(begin, begin + size)) {
    trace_block(*known);
    if (shared->traced) shared->stop(engine);
  }
}

EXPORT void on_access(void *engine, int kind, uint64_t wide, int size, int64_t value, void *unused) {
  const uint32_t address = (uint32_t)wide;
  trace_access(address, address & 3 && address & (uint32_t)(size - 1));
  if (!shared->thumb) return;
  /* Before this hook Unicorn stores the instruction's IT state in the core, where translated code
   * keeps zero. The next block would then run as if it were conditional. */
  const uint32_t only_thumb = 1u << 24;
  shared->write_register(engine, shared->epsr_register, &only_thumb);
  if (address & 3) {
    uint32_t pc;
    shared->read_register(engine, shared->pc_register, &pc);
    if (matches(shared->word_aligned, pc)) raise_fault(engine, UNALIGNED_ACCESS, pc);
  }
}

/* Begins a run, which is traced if there are `settings`. */
EXPORT void begin_run(struct shared *given, const uint32_t *settings, size_t count) {
  shared = given;
  blocks = zeroed(length(shared->image) / 2 + 1, sizeof *blocks);
  tracing = count != 0;
  if (tracing) start_tracer(settings, count);
}
