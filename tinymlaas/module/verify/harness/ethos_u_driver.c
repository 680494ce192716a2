/* Stands in for Arm's Ethos-U driver: hands each call to the interpreter outside the simulator.
 *
 * Payload, weights and arena go by semihosting into a file each. A byte in one pipe says that they
 * are there, a byte in another is the status. Then the arena's file has the result.
 */
#include <stddef.h>

#include "port.h"

enum { SYS_OPEN = 0x01, SYS_CLOSE = 0x02, SYS_WRITE = 0x05, SYS_READ = 0x06 };
enum { MODE_RB = 1, MODE_WB = 5 };

struct ethosu_driver {
  int reserved;
  int has_weights;
};
static struct ethosu_driver only;

static uintptr_t request(uintptr_t what, uintptr_t a, uintptr_t b, uintptr_t c) {
  const uintptr_t block[3] = {a, b, c};
  register uintptr_t r0 __asm("r0") = what;
  register const void *r1 __asm("r1") = block;
  __asm volatile("bkpt 0xab" : "+r"(r0) : "r"(r1) : "memory");
  return r0;
}

static void move(uintptr_t way, const char *name, size_t length, uintptr_t data, size_t size) {
  const uintptr_t mode = way == SYS_READ ? MODE_RB : MODE_WB;
  const uintptr_t file = request(SYS_OPEN, (uintptr_t)name, mode, length);
  if (size != 0 && request(way, file, data, size) != 0) {
    port_fail("the interpreter of the NPU does not answer", 0, 0, 0);
  }
  request(SYS_CLOSE, file, 0, 0);
}
#define MOVE(way, name, data, size) move(way, name, sizeof name - 1, (uintptr_t)(data), size)

struct ethosu_driver *ethosu_reserve_driver(void) {
  if (only.reserved++) { /* Arm's would wait for ever */
    port_fail("the NPU is reserved twice", 0, 0, 0);
  }
  return &only;
}

void ethosu_release_driver(struct ethosu_driver *driver) { driver->reserved = 0; }

int ethosu_invoke_v3(struct ethosu_driver *driver, const void *payload, int size, uint64_t *bases,
                     const size_t *sizes, int regions, void *user) {
  uint8_t status = 0;
  (void)user;
  if (!driver->reserved || regions != 2 || ((uintptr_t)payload | bases[0] | bases[1]) % 16) {
    return -1;
  }
  MOVE(SYS_WRITE, "npu.payload", payload, (size_t)size);
  /* As behind a data cache, the NPU sees only what a job has named since it was written. */
  if (sizes[0] != 0 || !driver->has_weights) {
    MOVE(SYS_WRITE, "npu.weights", bases[0], sizes[0]);
    driver->has_weights = 1;
  }
  MOVE(SYS_WRITE, "npu.arena", bases[1], sizes[1]);
  MOVE(SYS_WRITE, "npu.calls", &status, 1);
  MOVE(SYS_READ, "npu.answers", &status, 1);
  MOVE(SYS_READ, "npu.arena", bases[1], sizes[1]);
  return -status;
}
