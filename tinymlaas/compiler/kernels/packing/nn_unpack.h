/* Unpacks constants that are stored in a prefix code. Bits are read from the highest of a byte. */
#include <limits.h>
#include <stdint.h>
#include "nn_compiler.h"

#define NN_UNPACKS 1

/* The next `bits` bits are the highest of `held`. A pair of bytes takes at most 16. */
#if UINT_MAX > 0xFFFFu
typedef uint32_t nn_held;
typedef uint32_t nn_bits;
#define NN_FILL_FIRST() \
  if (bits < 16) held |= ((nn_held)in[0] << 8 | in[1]) << (16 - bits), in += 2, bits += 16
#define NN_FILL_SECOND() (void)0
#define NN_PEEK(width) (held >> (32 - (width)))
#else
typedef uint16_t nn_held;
typedef uint8_t nn_bits;
#define NN_FILL_FIRST() \
  if (bits < 8) held |= (nn_held)((nn_held)*in++ << (8 - bits)), bits = (nn_bits)(bits + 8)
#define NN_FILL_SECOND() NN_FILL_FIRST()
#define NN_PEEK(width) (uint8_t)((uint8_t)(held >> 8) >> (8 - (width)))
#endif
#define NN_DROP(count) (held = (nn_held)(held << (count)), bits = (nn_bits)(bits - (count)))
#define NN_PLAIN_BYTE(into) (into = (uint8_t)NN_PEEK(8), NN_DROP(8))
#define NN_CODED_BYTE(into) (at = NN_PEEK(width), length = lengths[at], into = values[at], NN_DROP(length))

/* Fills `to` up to `end` from `in`, and returns where the next part begins.

   `code` is the width of its longest word, then the length and the value of each word, in the order
   of the words. `lengths` is room for a table of 2 << width bytes. `in` is a series of runs: the
   number of coded pairs of bytes, the number of plain pairs, and then these pairs. */
NN_SHARED const NN_FLASH uint8_t *nn_unpack(const NN_FLASH uint8_t *code, const NN_FLASH uint8_t *in,
                                            uint8_t *to, const uint8_t *end, uint8_t *lengths) {
  const nn_bits width = *code++;
  uint8_t *const values = lengths + (1u << width);
  for (unsigned first = 0; first < 1u << width; code += 2) {
    const uint8_t size = code[0], value = code[1];
    for (const unsigned last = first + (1u << (width - size)); first < last; first++) {
      lengths[first] = size, values[first] = value;
    }
  }
  nn_held held = 0;
  nn_bits bits = 0, at, length;
  while (to < end) {
    uint8_t coded, plain;
    NN_FILL_FIRST();
    NN_PLAIN_BYTE(coded);
    NN_FILL_SECOND();
    NN_PLAIN_BYTE(plain);
    for (const uint8_t *const stop = to + 2 * coded; to != stop; to += 2) {
      NN_FILL_FIRST();
      NN_CODED_BYTE(to[0]);
      NN_FILL_SECOND();
      NN_CODED_BYTE(to[1]);
    }
    for (const uint8_t *const stop = to + 2 * plain; to != stop; to += 2) {
      NN_FILL_FIRST();
      NN_PLAIN_BYTE(to[0]);
      NN_FILL_SECOND();
      NN_PLAIN_BYTE(to[1]);
    }
  }
  NN_BARRIER(); /* kernels read these bytes as words */
  return in - bits / 8;
}
