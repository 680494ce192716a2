"""Makes a model fit a board: prunes channels, distils, and rounds weights to few bits.

`search` is the way in, and `sandboxed` runs it in the sandbox. All arithmetic is NumPy's, with
gradients of our own; no step uses labels, the clock or an unseeded random number.
"""
