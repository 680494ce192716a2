/* Eight lanes with AVX2, chosen at run time. Instructions are named in assembly because
   <immintrin.h> takes longer to compile than a model. */
#include "nn_scalar.h"
#if defined(__x86_64__) && (__GNUC__ >= 9 || defined(__clang__)) && !defined(NN_NO_VECTORS)
#if defined(_MSC_VER)
/* __builtin_cpu_supports needs clang's own library, which is not linked for Microsoft's ABI.
   The bits are those of Intel's manual, volume 2, "CPUID", and volume 1, section 13.2. */
enum { NN_CPU_KNOWN = 1, NN_CPU_fma = 2, NN_CPU_avx2 = 4, NN_CPU_avxvnni = 8, NN_CPU_avx512bw = 16, NN_CPU_avx512vl = 32, NN_CPU_avx512vnni = 64 };
typedef struct { uint32_t a, b, c, d; } nn_cpu_leaf;
NN_INLINE nn_cpu_leaf nn_cpuid(uint32_t leaf, uint32_t subleaf) {
  nn_cpu_leaf r;
  __asm volatile("cpuid" : "=a"(r.a), "=b"(r.b), "=c"(r.c), "=d"(r.d) : "a"(leaf), "c"(subleaf));
  return r;
}
static __attribute__((noinline)) int nn_ask_cpu(void) {
  const uint32_t basic = nn_cpuid(1, 0).c;
  uint32_t saved = 0; /* the registers that the system saves */
  if (basic >> 27 & 1) __asm volatile("xgetbv" : "=a"(saved) : "c"(0) : "edx");
  if ((saved & 0x06) != 0x06 || nn_cpuid(0, 0).a < 7) return 0;
  const nn_cpu_leaf extended = nn_cpuid(7, 0);
  int features = basic >> 12 & 1 ? NN_CPU_fma : 0;
  if (extended.b >> 5 & 1) features |= NN_CPU_avx2;
  if (extended.a >= 1 && nn_cpuid(7, 1).a >> 4 & 1) features |= NN_CPU_avxvnni;
  if ((saved & 0xE0) != 0xE0) return features;
  if (extended.b >> 30 & 1) features |= NN_CPU_avx512bw;
  if (extended.b >> 31 & 1) features |= NN_CPU_avx512vl;
  if (extended.c >> 11 & 1) features |= NN_CPU_avx512vnni;
  return features;
}
/* It asks only once, since in a virtual machine that takes as long as a small layer. */
NN_INLINE int nn_cpu_features(void) {
  static int stored;
  int features = __atomic_load_n(&stored, __ATOMIC_RELAXED);
  if (!features) __atomic_store_n(&stored, features = nn_ask_cpu() | NN_CPU_KNOWN, __ATOMIC_RELAXED);
  return features;
}
#define NN_CPU_HAS(feature) (nn_cpu_features() & NN_CPU_##feature)
#else
#define NN_CPU_HAS(feature) __builtin_cpu_supports(#feature)
#endif
#define VEC_LANES 8
#define VEC_TARGET __attribute__((target("avx2,fma")))
#define VEC_USABLE (NN_CPU_HAS(avx2) && NN_CPU_HAS(fma))
#define VEC_INLINE NN_ALWAYS_INLINE VEC_TARGET
typedef int32_t vec_i32 __attribute__((vector_size(32)));
typedef uint64_t vec_u64 __attribute__((vector_size(32)));
typedef float vec_f32 __attribute__((vector_size(32)));
typedef int32_t vec_half __attribute__((vector_size(16)));
typedef vec_i32 vec_pairs, vec_i16;

#define VEC_OP(name, a, b) \
  __extension__({ __typeof__((a) + 0) r_; __asm(name " %2, %1, %0" : "=x"(r_) : "x"(a), "x"(b)); r_; })
#define VEC_LOAD(name, at, bytes) \
  __extension__({ vec_i32 r_; __asm(name " %1, %0" : "=x"(r_) : "m"(*(const char(*)[bytes])(at))); r_; })

VEC_INLINE vec_i32 vec_load_i8(const int8_t *at) { return VEC_LOAD("vpmovsxbd", at, 8); }
VEC_INLINE vec_i16 vec_load_i16(const int16_t *at) { return VEC_LOAD("vpmovzxwd", at, 16); }
VEC_INLINE vec_pairs vec_load_pairs(const int8_t *at) { return VEC_LOAD("vpmovsxbw", at, 16); }
VEC_INLINE vec_i32 vec_mac_i16(vec_i32 sum, vec_i16 a, vec_i16 b) {
  __asm("vpaddd %1, %0, %0" : "+x"(sum) : "x"(VEC_OP("vpmaddwd", a, b))); /* gcc would copy each sum */
  return sum;
}
VEC_INLINE vec_i32 vec_dot(vec_i32 sum, vec_pairs w, const int16_t *x) {
  int32_t both;
  memcpy(&both, x, 4);
  return vec_mac_i16(sum, w, both + (vec_i32){0});
}
VEC_INLINE vec_f32 vec_mac_f32(vec_f32 sum, vec_f32 a, vec_f32 b) { return sum + a * b; }
VEC_INLINE vec_f32 vec_at_least(vec_f32 x, vec_f32 low) { return VEC_OP("vmaxps", low, x); }
VEC_INLINE vec_f32 vec_at_most(vec_f32 x, vec_f32 high) { return VEC_OP("vminps", high, x); }
VEC_INLINE vec_i32 vec_clamp(vec_i32 x, vec_i32 low, vec_i32 high) {
  x = VEC_OP("vpmaxsd", x, low);
  return VEC_OP("vpminsd", x, high);
}
VEC_INLINE vec_i32 vec_high(vec_i32 a, vec_i32 b) {
  const vec_u64 even = (vec_u64)VEC_OP("vpmuldq", a, b) + (1u << 30);
  const vec_u64 odd = VEC_OP("vpmuldq", (vec_u64)a >> 32, (vec_u64)b >> 32) + (1u << 30);
  return (vec_i32)VEC_OP("vpblendd $0xAA,", even >> 31, odd + odd);
}
VEC_INLINE vec_half vec_narrow(vec_i32 x) {
  vec_half r;
  __asm("vextracti128 $1, %1, %0\n\t"
        "vpackssdw %0, %x1, %0" : "=&x"(r) : "x"(x));
  return r;
}
VEC_INLINE void vec_store_i16(int16_t *at, vec_i32 x) {
  const vec_half halves = vec_narrow(x);
  memcpy(at, &halves, 16);
}
VEC_INLINE void vec_store_i8(int8_t *at, vec_i32 x) {
  const vec_half halves = vec_narrow(x), bytes = VEC_OP("vpacksswb", halves, halves);
  memcpy(at, &bytes, 8);
}
#define VEC_SATURATES /* in that store */
/* Stores the whole sixteens of `size` inputs less `zero`. */
#define VEC_WIDENS
NN_INLINE VEC_TARGET void vec_widen(int16_t *to, const int8_t *from, size_t size, int16_t zero) {
  const vec_i16 zeros = (vec_i16){0} + zero * 0x10000 + (uint16_t)zero;
  for (size_t at = 0; at + 16 <= size; at += 16) {
    const vec_i16 wide = VEC_OP("vpsubw", vec_load_pairs(from + at), zeros);
    memcpy(to + at, &wide, sizeof wide);
  }
}
#endif
