"""Verifies a quantised or mixed model in segments (stretches) between its quantised tensors.

One value that rounds differently changes all later ones. In MLPerf Tiny's kws it can change the
probabilities by a third. So the reference restarts from each quantised tensor that the module
exposes. Errors then do not accumulate, and each tolerance covers only one stretch.

The reference never restarts from a float tensor. An error that is small for the whole tensor may be
large for one channel, and only the end of the stretch shows that.
"""
