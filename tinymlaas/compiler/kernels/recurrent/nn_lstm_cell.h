/* One unit of an LSTM, from the sums of its gates, with TFLite's int16 cell. */
#include "nn_support.h"
#include "nn_sigmoid.h"

typedef struct {
  int32_t forget_multiplier, forget_shift, update_multiplier, update_shift;
  int32_t output_multiplier, output_shift, output_zero;
  int32_t cell_multiplier, cell_shift, clip;
} nn_lstm_cell;

NN_INLINE int32_t nn_lstm_product(int32_t a, int32_t b, int32_t multiplier, int32_t shift) {
  return nn_clamp(nn_requantize(a * b, multiplier, shift), INT16_MIN, INT16_MAX);
}

/* `sums` are those of the input, forget, cell and output gate as Q3.12. The result has the output's
   scale, but may lie outside of its type. */
NN_INLINE int32_t nn_lstm_unit(const nn_lstm_cell *p, const int32_t *sums, int16_t *cell) {
  const int32_t in = nn_sigmoid_s16(sums[0], 3, 0);
  const int32_t forget = nn_sigmoid_s16(sums[1], 3, 0);
  const int32_t update = nn_tanh_s16(sums[2], 3, 0);
  const int32_t out = nn_sigmoid_s16(sums[3], 3, 0);
  int32_t value = nn_lstm_product(forget, *cell, p->forget_multiplier, p->forget_shift) +
                  nn_lstm_product(in, update, p->update_multiplier, p->update_shift);
  value = nn_clamp(value, INT16_MIN, INT16_MAX);
  if (p->clip > 0) value = nn_clamp(value, -p->clip, p->clip);
  *cell = (int16_t)value;
  const int32_t squashed = nn_tanh_s16(value, p->cell_multiplier, p->cell_shift);
  value = nn_requantize(squashed * out, p->output_multiplier, p->output_shift);
  return nn_add(value, p->output_zero);
}
