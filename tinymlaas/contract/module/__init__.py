"""A module: the compiler's task, the manifest, and what was measured on it."""
