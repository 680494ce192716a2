"""Float kernels for AVX2, NEON and WebAssembly, each written once over their vector types.

Shapes are constants of the C. Each function also exists on single numbers, for processors without
these vectors: its name then begins with ``one_`` instead of ``vec_``.
"""
