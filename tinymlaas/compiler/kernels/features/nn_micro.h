/* The arithmetic of TensorFlow Lite Micro's micro front end (Copyright The TensorFlow Authors,
   Apache License 2.0), and of KISS FFT in 16 bits (Copyright Mark Borgerding, BSD 3-Clause). */
#include <stdint.h>
#include "nn_bits.h"

typedef struct { int32_t r, i; } nn_micro_point;

NN_ALWAYS_INLINE int32_t nn_micro_round(int32_t product) { return (product + 16384) >> 15; }

/* A stage scales by 32767 / radix, so that it cannot overflow. */
NN_ALWAYS_INLINE nn_micro_point nn_micro_load(const int16_t *at, int32_t factor) {
  return (nn_micro_point){nn_micro_round(at[0] * factor), nn_micro_round(at[1] * factor)};
}

NN_ALWAYS_INLINE nn_micro_point nn_micro_turn(nn_micro_point x, const int16_t *by) {
  return (nn_micro_point){nn_micro_round(x.r * by[0] - x.i * by[1]), nn_micro_round(x.r * by[1] + x.i * by[0])};
}

NN_ALWAYS_INLINE void nn_micro_store(int16_t *at, int32_t r, int32_t i) { at[0] = (int16_t)r, at[1] = (int16_t)i; }

/* Transforms `points` complex numbers that are in digit-reversed order. */
NN_INLINE void nn_micro_fft(int16_t *x, int32_t points, int32_t first_radix, const int16_t *twiddles) {
  int16_t *const end = x + 2 * points;
  int32_t apart = 2;
  if (first_radix == 2) {
    for (int16_t *at = x; at != end; at += 4) {
      const nn_micro_point a = nn_micro_load(at, 16383), b = nn_micro_turn(nn_micro_load(at + 2, 16383), twiddles);
      nn_micro_store(at, a.r + b.r, a.i + b.i);
      nn_micro_store(at + 2, a.r - b.r, a.i - b.i);
    }
    apart = 4;
  }
  for (int32_t step = points / apart; step > 1; apart *= 4, step /= 4) {
    for (int16_t *at = x; at != end; at += 3 * apart) {
      for (int32_t turn = 0; turn < points / 2; turn += step, at += 2) {
        const nn_micro_point a = nn_micro_load(at, 8191);
        const nn_micro_point c = nn_micro_turn(nn_micro_load(at + 2 * apart, 8191), twiddles + 2 * turn);
        const nn_micro_point b = nn_micro_turn(nn_micro_load(at + apart, 8191), twiddles + turn);
        const nn_micro_point d = nn_micro_turn(nn_micro_load(at + 3 * apart, 8191), twiddles + 3 * turn);
        nn_micro_store(at, (a.r + c.r) + (b.r + d.r), (a.i + c.i) + (b.i + d.i));
        nn_micro_store(at + 2 * apart, (a.r + c.r) - (b.r + d.r), (a.i + c.i) - (b.i + d.i));
        nn_micro_store(at + apart, (a.r - c.r) + (b.i - d.i), (a.i - c.i) - (b.r - d.r));
        nn_micro_store(at + 3 * apart, (a.r - c.r) - (b.i - d.i), (a.i - c.i) + (b.r - d.r));
      }
    }
  }
}

NN_ALWAYS_INLINE uint32_t nn_micro_energy(int32_t r, int32_t i) { return (uint32_t)(r * r) + (uint32_t)(i * i); }

/* Writes the energies of the bins 1 to points - 1 of the real transform. */
NN_INLINE void nn_micro_split(const int16_t *x, uint32_t *energies, int32_t points, const int16_t *splitters) {
  for (int32_t low = 1, high = points - 1; low <= high; low++, high--, splitters += 2) {
    const int16_t mirrored[2] = {x[2 * high], (int16_t)-(int32_t)x[2 * high + 1]};
    const nn_micro_point a = nn_micro_load(x + 2 * low, 16383), b = nn_micro_load(mirrored, 16383);
    const nn_micro_point t = nn_micro_turn((nn_micro_point){(int16_t)(a.r - b.r), (int16_t)(a.i - b.i)}, splitters);
    const int32_t sr = (int16_t)(a.r + b.r), si = (int16_t)(a.i + b.i), tr = (int16_t)t.r, ti = (int16_t)t.i;
    energies[low] = nn_micro_energy((sr + tr) >> 1, (si + ti) >> 1);
    energies[high] = nn_micro_energy((sr - tr) >> 1, (ti - si) >> 1);
  }
}

/* Rounds to the nearest, but stays within 16 bits for a sum of 32. */
NN_INLINE uint32_t nn_micro_root(uint64_t sum) {
  const uint32_t root = nn_root64(sum);
  return root + (sum - (uint64_t)root * root > root && root != 0xFFFF);
}

/* Where a number of `length` bits lies in its octave, as a fraction of 32 bits. */
NN_ALWAYS_INLINE uint32_t nn_micro_place(uint32_t value, int32_t length) {
  return length > 1 ? value << (33 - length) : 0;
}

/* `gains` has value, slope and curvature for each octave of the noise. */
NN_INLINE int16_t nn_micro_gain(uint32_t noise, const int16_t *gains) {
  const int32_t octave = nn_bit_length(noise);
  const int32_t part = (int32_t)(nn_micro_place(noise, octave) >> 22);
  gains += 3 * octave;
  return (int16_t)(nn_micro_round((((gains[2] * part) >> 5) + gains[1] * INT32_C(32)) * part) + gains[0]);
}

/* The natural logarithm in 65,536ths. `logs` has how far log2 lies above its chord. */
NN_INLINE uint32_t nn_micro_log(uint32_t level, const uint16_t *logs) {
  if (level < 2) return 0;
  const int32_t whole = nn_bit_length(level) - 1;
  const int32_t part = (int32_t)(nn_micro_place(level, whole + 1) >> 16);
  const int32_t low = logs[part >> 9], high = logs[(part >> 9) + 1];
  const int32_t binary = whole * 65536 + part + low + (((high - low) * (part & 511)) >> 16);
  return (uint32_t)(((uint64_t)binary * 45426 + 32768) >> 16);
}
