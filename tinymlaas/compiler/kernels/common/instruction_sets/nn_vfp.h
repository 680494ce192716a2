/* The pieces of the inner loops of float kernels on a Cortex-M with an FPU. As assembly they are
   as fast whatever the compiler's flags say; other compilers get plain C. */
#include "nn_f32.h"

#if defined(__GNUC__) && defined(__arm__) && defined(__ARM_FP)
/* Adds two products to two sums. On a Cortex-M4 or M33 this takes four cycles, where two fused
   instructions take six. No instruction needs the result of the one before it. */
#define NN_ADD_PRODUCTS(sum0, a0, b0, sum1, a1, b1)                                 \
  do {                                                                              \
    float first_, second_;                                                          \
    __asm volatile("vmul.f32 %2, %4, %5\n"                                          \
                   "vmul.f32 %3, %6, %7\n"                                          \
                   "vadd.f32 %0, %0, %2\n"                                          \
                   "vadd.f32 %1, %1, %3"                                            \
                   : "+t"(sum0), "+t"(sum1), "=&t"(first_), "=&t"(second_)          \
                   : "t"(a0), "t"(b0), "t"(a1), "t"(b1));                           \
  } while (0)
/* The same with fused instructions, which are faster on a Cortex-M7. */
#if defined(__ARM_FEATURE_FMA)
#define NN_FUSE_PRODUCTS(sum0, a0, b0, sum1, a1, b1) \
  __asm volatile("vfma.f32 %0, %2, %3\n"             \
                 "vfma.f32 %1, %4, %5"               \
                 : "+&t"(sum0), "+t"(sum1) : "t"(a0), "t"(b0), "t"(a1), "t"(b1))
#else
#define NN_FUSE_PRODUCTS NN_ADD_PRODUCTS
#endif
#define NN_UNLIKELY(condition) __builtin_expect(condition, 0)
/* Keeps a variable in one register. Otherwise gcc copies sums to and fro in every turn.
   cppcheck parses such a variable only if it is declared alone, and without a value. */
#define NN_IN(name) __asm(#name)
/* Loads `value` and advances `pointer`, in one instruction and at this very place. */
#define NN_LOAD_NEXT(value, pointer) \
  __asm volatile("vldmia %1!, {%0}" : "=t"(value), "+r"(pointer) : : "memory")
#else
#define NN_ADD_PRODUCTS(sum0, a0, b0, sum1, a1, b1) (sum0 += a0 * b0, sum1 += a1 * b1)
#define NN_FUSE_PRODUCTS NN_ADD_PRODUCTS
#define NN_UNLIKELY(condition) (condition)
#define NN_IN(name)
#define NN_LOAD_NEXT(value, pointer) (value = *pointer++)
#endif
