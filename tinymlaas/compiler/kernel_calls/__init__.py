"""Writes a layer as a call of the kernel library, or by a template if the library has none.

Kernels are called by the CMSIS-NN API, so that Arm's own sources can take their place.
"""
