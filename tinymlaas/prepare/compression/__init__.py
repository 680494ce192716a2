"""Compresses a model to fit a board: prunes channels, distils, and rounds weights to few bits.

`search` is the entry point, and `sandboxed` runs it in the sandbox. All arithmetic is NumPy's, with
gradients of our own; no step uses labels, the clock or an unseeded random number.

Terms used throughout: a *variant* (`Form`) is one compressed model. The *divergence* measures how
far a network's outputs are from the original's. A *head* is a tensor at which the two are compared.
*Work* is an estimate of computing cost, which budgets each step in place of time.

The samples form three sets: *fitting* for training, *choosing* for validation, and *checking*, the
held-out test set. A *value* is the number of a tensor in a `Network`. `parts` are the terms of the
divergence; `want` are the original's outputs, and `got` those of the network that is compared.
"""
