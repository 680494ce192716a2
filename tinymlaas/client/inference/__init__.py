"""Verifies a compiled module, runs it on a user's samples, and predicts its time on a board.

`modules` is the way in. `detectors` plays recordings to an event detector, and `features` computes
a module's features for training code.
"""
