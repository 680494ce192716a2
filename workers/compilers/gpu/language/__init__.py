"""A small language in which a GPU kernel is described once, and printed as CUDA and as WGSL."""
