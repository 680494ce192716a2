"""Computes input features in NumPy, bit-exact with a module's C front end (preprocessing).

`extraction` is the entry point. `mel`, `micro` and `motion` each define a plan, which holds the
constants that the C of `compiler/kernels/features/` is generated from. `image` does the same for
camera frames, `scaling` for readings that are only scaled, and `filtering` for a filter of audio.

`diagnosis` finds out why our features differ from those of the user's training code. It tries the
settings that `alternatives` lists, and scores each result with `agreement`.
"""
