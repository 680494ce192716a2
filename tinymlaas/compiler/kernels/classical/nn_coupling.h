/* Probabilities of classes from those of their pairs: the second method of Wu, Lin and Weng,
 * "Probability estimates for multi-class classification by pairwise coupling" (2004).
 * It stops where libsvm does, since scikit-learn and onnxruntime give that result. */
#include <stdint.h>
#include "nn_f32.h"

/* `first` has for each pair the probability of its first class; `q` has room for k * (k + 1). */
static void nn_couple(const float *first, int32_t k, float *q, float *p) {
  float *const qp = q + k * k;
  for (int32_t i = 0; i < k; i++) q[i * k + i] = 0.0f, p[i] = 1.0f / (float)k;
  for (int32_t i = 0; i < k; i++) {
    for (int32_t j = i + 1; j < k; j++) {
      const float wins = nn_at_most(nn_at_least(*first++, 1e-7f), 1.0f - 1e-7f), loses = 1.0f - wins;
      q[i * k + i] += loses * loses, q[j * k + j] += wins * wins;
      q[i * k + j] = q[j * k + i] = -wins * loses;
    }
  }
  for (int32_t sweep = 0; sweep < 100; sweep++) {
    float pqp = 0.0f, worst = 0.0f;
    for (int32_t i = 0; i < k; i++) {
      qp[i] = 0.0f;
      for (int32_t j = 0; j < k; j++) qp[i] += q[i * k + j] * p[j];
      pqp += p[i] * qp[i];
    }
    for (int32_t i = 0; i < k; i++) worst = nn_at_least(worst, fabsf(qp[i] - pqp));
    if (worst < 0.005f / (float)k) return;
    for (int32_t i = 0; i < k; i++) {
      const float step = (pqp - qp[i]) / q[i * k + i], shrink = 1.0f / (1.0f + step);
      p[i] += step;
      pqp = (pqp + step * (step * q[i * k + i] + 2.0f * qp[i])) * shrink * shrink;
      for (int32_t j = 0; j < k; j++) qp[j] = (qp[j] + step * q[i * k + j]) * shrink, p[j] *= shrink;
    }
  }
}
