"""Plans the arena, and makes the choices of kernels that depend on it."""
