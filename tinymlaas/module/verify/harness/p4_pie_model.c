/* A model of those vector instructions of the ESP32-P4 (PIE) that our kernels use. QEMU lacks
 * them, so traps_riscv.S calls this for an illegal instruction. Any other stays illegal.
 *
 * It follows Espressif's reference in esp-dl (tools/agents/skills/esp32p4-pie-simd), and the use
 * that esp-dl and esp-nn make of each instruction. What a chip does with an unaligned address
 * depends on a register that other tasks may change, so here it is a fault. All is one function,
 * which a trace leaves out. */
#include "port.h"

struct frame {
  uint32_t x[32], pc;
};

uint32_t tinymlaas_run_pie(struct frame *frame);
void tinymlaas_traps(void);

/* As in a user's firmware, this tells a module's library which encoding the chip has. */
int tinymlaas_pie_version;

void pie_switch_version(void) {
  tinymlaas_pie_version = tinymlaas_pie_version == 22 ? 21 : 22;
  __asm volatile(".option push\n.option arch, +zicsr\ncsrw mtvec, %0\n.option pop" : : "r"(tinymlaas_traps));
}

#define INLINE static inline __attribute__((always_inline))
#define LANES(count) _Pragma("GCC unroll 16") for (int i = 0; i < (count); i++)

typedef union __attribute__((may_alias)) {
  int8_t s8[16];
  uint32_t u32[4];
} vector;

static struct {
  vector q[8];
  uint32_t qacc[16];
} unit;

/* trace_plugin.c knows a load into x0 by these offsets, and takes it for what the module did. */
enum { RAN_4_BYTES = 254, ACCESSED = 255 };
#define REPORT(what, address) __asm volatile("lbu zero, %1(%0)" : : "r"((address) - (what)), "i"(what))

/* Returns the vector at the address in `base`, and then adds `step` to it. */
INLINE vector *access(uint32_t *base, uint32_t step) {
  const uint32_t address = *base;
  if (address % 16) port_fail("a vector's address is not aligned:", address, 0, 0);
  REPORT(ACCESSED, address);
  *base += step;
  return (vector *)address;
}

/* `volatile` keeps the compiler from calling memcpy or memset. */
INLINE void copy(volatile uint32_t *to, const uint32_t *from) { LANES(4) to[i] = from[i]; }

/* Adds a product to a lane's sum. Version 2.1 always saturates; in 2.2 a bit of the word says so. */
INLINE void accumulate(int lane, int32_t product, int saturates) {
  int32_t sum;
  if (__builtin_expect(__builtin_add_overflow((int32_t)unit.qacc[lane], product, &sum), 0) && saturates)
    sum = product < 0 ? INT32_MIN : INT32_MAX;
  unit.qacc[lane] = (uint32_t)sum;
}

#define BITS(first, count) (word >> (first) & ((1u << (count)) - 1))
#define IS(mask, in_21, in_22) ((word & (mask)) == (old ? (in_21) : (in_22)))
#define RS1 (&x[8 + BITS(15, 3)])
#define RS2 x[8 + BITS(20, 3)]
#define QU (&unit.q[BITS(10, 3)])
#define QX (&unit.q[BITS(29, 3)])
#define QY (&unit.q[BITS(26, 3)])

/* Executes the instruction `word` of version 2.1 if `old`, else of 2.2. Returns 0 if it is none. */
INLINE int execute(uint32_t word, uint32_t *x, int old) {
  if (IS(old ? 0x038463FF : 0x030463FF, 0x018063BB, 0x0100639F)) { /* ESP.VSMULAS.S8.QACC.LD.INCP */
    const int8_t *const factors = QX->s8;
    const int32_t factor = QY->s8[BITS(19, 4)];
    LANES(16) accumulate(i, factors[i] * factor, old || BITS(23, 1));
    copy(QU->u32, access(RS1, 16)->u32);
  } else if (IS(0xFF8C63FF, 0x8200405F, 0x4000621B)) { /* ESP.VLD.128.XP */
    copy(QU->u32, access(RS1, RS2)->u32);
  } else if (IS(old ? 0x038C63FF : 0x038C62FF, 0x020022FF, 0x0200221F)) { /* ESP.VMULAS.S8.QACC.LD.XP */
    const int8_t *const first = QX->s8, *const second = QY->s8;
    LANES(16) accumulate(i, first[i] * second[i], old || BITS(8, 1));
    copy(QU->u32, access(RS1, RS2)->u32);
  } else if (IS(0xFF8C63FF, 0x9200405F, 0x4200621B)) { /* ESP.VST.128.XP */
    copy(access(RS1, RS2)->u32, QU->u32);
  } else if (IS(old ? 0x9F0C61FF : 0xF30C61FF, 0x8000403B, 0x1000001F)) { /* ESP.ST.QACC.*.128.IP */
    const uint32_t quarter = old ? 2 * BITS(30, 1) + !BITS(29, 1) : 2 * BITS(27, 1) + !BITS(20, 1);
    const uint32_t high = old ? BITS(20, 3) - 8 * BITS(23, 1) : BITS(21, 3) - 8 * BITS(26, 1);
    copy(access(RS1, 16 * (16 * high + BITS(9, 4)))->u32, &unit.qacc[4 * quarter]);
  } else if (IS(0xFFFFFFFF, 0x25B, 0x21B)) { /* ESP.ZERO.QACC */
    LANES(16) ((volatile uint32_t *)unit.qacc)[i] = 0;
  } else {
    return 0;
  }
  return 1;
}

/* Executes the vector instructions from frame->pc on, as a trap for each would be slow. Returns
 * their number. */
uint32_t tinymlaas_run_pie(struct frame *frame) {
  const int old = tinymlaas_pie_version == 21;
  for (uint32_t count = 0;; count++, frame->pc += 4) {
    const uint16_t *const halves = (const uint16_t *)frame->pc;
    if (!execute(halves[0] | (uint32_t)halves[1] << 16, frame->x, old)) return count;
    if (count) REPORT(RAN_4_BYTES, frame->pc); /* QEMU has seen the first */
  }
}
