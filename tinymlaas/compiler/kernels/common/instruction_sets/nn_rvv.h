/* RISC-V's vectors, in assembly inside the plain kernels: gcc has intrinsics only since 13, and
   before that neither uses nor knows the registers. */
#include "nn_scalar.h"
#if defined(__riscv_v) && defined(__GNUC__) && !defined(NN_NO_VECTORS)
#define NN_RVV 1
#if defined(__clang__) && __clang_major__ < 18
#define RVV_STATE "memory" /* it lacks these names, and takes all assembly to change both */
#else
#define RVV_STATE "memory", "vl", "vtype"
#endif
#if __GNUC__ >= 13 || defined(__clang__)
#define RVV_CLOBBERS RVV_STATE, "v4", "v5", "v6", "v7", "v8", "v9", "v10", "v11", \
  "v16", "v17", "v18", "v19", "v20", "v21", "v22", "v23", "v24", "v25", "v26", "v27", "v28", "v29", "v30", "v31"
#else
#define RVV_CLOBBERS "memory"
#endif
#endif
