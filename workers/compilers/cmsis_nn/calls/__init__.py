"""Writes layers as calls of Arm's kernels, in the form that the tree's release takes."""
