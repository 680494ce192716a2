"""Verifies a quantised or mixed model in stretches, each on the inputs that it got in the module.

A value that rounds the other way moves all later ones, the probabilities of MLPerf Tiny's kws by
a third. So the reference goes on from each quantised tensor that the module shows. Then nothing
adds up, and a tensor's tolerance follows from the layers since the last such tensors.

Float tensors are never taken from the module: an error that is small beside a tensor's range may be
large for one of its channels, and only the end of the stretch shows that.
"""
