"""Kernels for processors with vectors: AVX2, NEON, RVV and the SIMD of WebAssembly."""
