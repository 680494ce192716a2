/* Non-maximum suppression: a heap of candidates, and the overlap of boxes. */
#include <stdint.h>
#include "nn_f32.h"

typedef struct { float score; int32_t index; } nn_candidate;
typedef struct { float top, left, bottom, right; } nn_box;

/* The higher score goes first, and of equal ones the lower index. */
NN_INLINE int nn_goes_first(nn_candidate a, nn_candidate b) {
  return a.score > b.score || (a.score == b.score && a.index < b.index);
}

static void nn_push(nn_candidate *heap, int32_t count, float score, int32_t index) {
  const nn_candidate added = {score, index};
  for (; count > 0 && nn_goes_first(added, heap[(count - 1) / 2]); count = (count - 1) / 2) {
    heap[count] = heap[(count - 1) / 2];
  }
  heap[count] = added;
}

/* Takes the first candidate; `left` others stay. */
static nn_candidate nn_pop(nn_candidate *heap, int32_t left) {
  const nn_candidate first = heap[0], last = heap[left];
  int32_t at = 0;
  for (int32_t child = 1; child < left; child = 2 * at + 1) {
    child += child + 1 < left && nn_goes_first(heap[child + 1], heap[child]);
    if (!nn_goes_first(heap[child], last)) break;
    heap[at] = heap[child], at = child;
  }
  heap[at] = last;
  return first;
}

/* Whether intersection over union of `box` and any of `count` others is more than `limit`. */
static int nn_overlaps(const nn_box *box, const nn_box *others, int32_t count, float limit) {
  const float area = (box->bottom - box->top) * (box->right - box->left);
  for (; count > 0; count--, others++) {
    const float height = nn_at_most(box->bottom, others->bottom) - nn_at_least(box->top, others->top);
    const float width = nn_at_most(box->right, others->right) - nn_at_least(box->left, others->left);
    if (height <= 0.0f || width <= 0.0f) continue;
    const float both = height * width;
    const float other = (others->bottom - others->top) * (others->right - others->left);
    if (both / (area + other - both) > limit) return 1;
  }
  return 0;
}
