/* What C11 cannot say, for the compilers that can: gcc, clang and armclang. */
#if defined(__GNUC__)
#define NN_INLINE static inline __attribute__((unused))
#define NN_ALWAYS_INLINE NN_INLINE __attribute__((always_inline))
#define NN_SHARED static __attribute__((noinline))
/* No load or store moves across this. */
#define NN_BARRIER() __asm volatile("" : : : "memory")
/* Nor is an address kept that was computed from `pointer`: saving its register would take stack. */
#define NN_FORGET(pointer) __asm volatile("" : "+r"(pointer) : : "memory")
#else
#define NN_INLINE static inline
#define NN_ALWAYS_INLINE static inline
#define NN_SHARED static
#define NN_BARRIER() ((void)0)
#define NN_FORGET(pointer) ((void)0)
#endif
/* Each layer stays a function of its own, so that a profile can tell the layers apart. */
#if defined(__GNUC__) && !defined(__clang__)
#define NN_LAYER __attribute__((noinline, no_icf))
#elif defined(__GNUC__)
#define NN_LAYER __attribute__((noinline))
#else
#define NN_LAYER
#endif
/* An AVR copies constants into RAM unless they are in the address space __memx, which is GNU C.
   With -std=c11, add -fasm -DNN_MEMX. */
#if defined(__MEMX) && !defined(__STRICT_ANSI__) && !defined(NN_MEMX)
#define NN_MEMX 1
#endif
#if defined(NN_MEMX)
#define NN_FLASH __memx
#else
#define NN_FLASH
#endif
#if defined(__GNUC__) && __GNUC__ >= 8
#define NN_UNROLL _Pragma("GCC unroll 8")
#define NN_UNROLL_4 _Pragma("GCC unroll 4")
#else
#define NN_UNROLL
#define NN_UNROLL_4
#endif
