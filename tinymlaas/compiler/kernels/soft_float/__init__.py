"""Float layers in integer arithmetic, for cores without an FPU.

docs/design/kernels.md#floats-without-an-fpu explains the method.
docs/design/verification.md#sums-in-integers bounds the error by S, the sum of the magnitudes
of the products and the bias. The bound allows 1.75 units for each product and 4 for aligning inputs
and bias, where S is at least 2^23 units. A weight below about 2^-24 of its output's largest adds at
most 2^-19 of its own product.
"""
