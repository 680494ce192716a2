"""Measures whether a quantised or compressed model still does what it was trained for.

`tasks` has a record for each kind of task, and `meanings` recognises an output's.
`evaluation.evaluate` computes metrics from arrays of outputs. `limits` checks the metrics against
limits and `text` formats them; these two need no NumPy, so that the scheduler can use them. `hits`,
`events` and `tuning` evaluate event detectors on streams. Nothing here does I/O.
"""
