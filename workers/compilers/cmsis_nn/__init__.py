"""The compiler ``cmsis-nn``: calls of Arm's kernels."""
