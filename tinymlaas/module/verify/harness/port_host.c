/* The port for Linux: files of the working directory, and a call on a painted stack of its own.
 *
 * If the file "stopwatch" has a number, each inference is repeated for so many microseconds, and
 * its ticks are the nanoseconds of the shortest. */
#define _GNU_SOURCE
#include "module_table.h"
#include "port.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

enum { STACK_BYTES = 8 << 20, PAINTED_BYTES = 1 << 20, PAINT = 0xA5 };

static FILE *input_file, *output_file;
static uint8_t *stack;
static ucontext_t caller, callee;
static measured_call called;
static int32_t returned;
static uint8_t *entry_frame;
static unsigned microseconds;

void port_open(void) {
  FILE *const stopwatch = fopen("stopwatch", "r");
  if (stopwatch != NULL && fscanf(stopwatch, "%u", &microseconds) != 1) {
    port_fail("the stopwatch has no number", 0, 0, 0);
  }
  input_file = fopen("inputs.bin", "rb");
  output_file = fopen("outputs.bin", "wb");
  stack = mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (input_file == NULL || output_file == NULL || stack == MAP_FAILED) {
    port_fail("cannot open the streams or map a stack", 0, 0, 0);
  }
}

void port_read(void *to, uint32_t size) {
  if (fread(to, 1, size, input_file) != size) {
    port_fail("the input stream is too short", 0, 0, 0);
  }
}

void port_write(const void *from, uint32_t size) {
  if (fwrite(from, 1, size, output_file) != size) {
    port_fail("the output stream cannot be written", 0, 0, 0);
  }
}

void port_finish(void) {
  if (fclose(output_file) != 0) {
    port_fail("the output stream cannot be written", 0, 0, 0);
  }
  exit(0);
}

void port_fail(const char *why, uint32_t a, uint32_t b, uint32_t c) {
  fprintf(stderr, "%s %#x %#x %#x\n", why, a, b, c);
  exit(1);
}

void ticks_start(void) {}

static uint64_t now(clockid_t clock) {
  struct timespec time;
  clock_gettime(clock, &time);
  return (uint64_t)time.tv_sec * 1000000000u + (uint64_t)time.tv_nsec;
}

/* The wall clock is the finer one. The thread's own leaves out what other processes took of a
 * long inference. The arena is put back, as an inference changes its inputs and its state. */
static uint64_t shortest(measured_call call) {
  void *const kept = malloc(tinymlaas_module.arena_bytes + 1);
  const uint64_t end = now(CLOCK_THREAD_CPUTIME_ID) + UINT64_C(1000) * microseconds;
  uint64_t least = UINT64_MAX, after, calls = 0;
  if (kept == NULL) {
    port_fail("no memory for a copy of the arena", 0, 0, 0);
  }
  memcpy(kept, tinymlaas_module.arena, tinymlaas_module.arena_bytes);
  do {
    const uint64_t before = now(CLOCK_THREAD_CPUTIME_ID), start = now(CLOCK_MONOTONIC);
    call();
    uint64_t took = now(CLOCK_MONOTONIC) - start;
    after = now(CLOCK_THREAD_CPUTIME_ID);
    took = after - before > 1000000 && after - before < took ? after - before : took;
    least = took < least ? took : least;
    memcpy(tinymlaas_module.arena, kept, tinymlaas_module.arena_bytes);
  } while (++calls < 2 || after < end); /* the first call waits for its pages */
  free(kept);
  return least;
}

/* A harmless system call, at which count_plugin.c writes down its count. */
static void mark(void) { syscall(SYS_getpid, 0x746D6C61); }

static void on_painted_stack(void) {
  entry_frame = __builtin_frame_address(0);
  returned = called();
}

void measure(measured_call call, struct measurement *result) {
  const uint64_t took = microseconds && call == tinymlaas_module.invoke ? shortest(call) : 0;
  uint8_t *const lowest = stack + STACK_BYTES - PAINTED_BYTES;
  const uint8_t *byte;
  uint8_t painted[1024];
  memset(painted, PAINT, sizeof painted);
  memset(lowest, PAINT, PAINTED_BYTES);
  getcontext(&callee);
  callee.uc_stack.ss_sp = stack;
  callee.uc_stack.ss_size = STACK_BYTES;
  callee.uc_link = &caller;
  called = call;
  makecontext(&callee, on_painted_stack, 0);
  mark();
  swapcontext(&caller, &callee);
  mark();
  for (byte = lowest; byte + sizeof painted < entry_frame && !memcmp(byte, painted, sizeof painted);) {
    byte += sizeof painted;
  }
  for (; byte < entry_frame && *byte == PAINT; byte++) {
  }
  result->status = ignore_not_finite(returned);
  result->ticks = (struct ticks){(uint32_t)took, (uint32_t)(took >> 32)};
  /* All paint gone: deeper than painted, by how much is not known. */
  result->stack = byte == lowest ? UINT32_MAX : (uint32_t)(entry_frame - byte);
}
