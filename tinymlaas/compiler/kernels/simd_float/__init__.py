"""Float kernels for AVX2, AVX-512, NEON and WebAssembly, each written once over their vector types.

Shapes are constants of the C. Each function also exists on single numbers, for processors without
these vectors: its name then begins with ``one_`` instead of ``vec_``. Where AVX-512 gains time,
there is a third form, ``wide_``, which reads the same weights and adds in the same order.
"""
