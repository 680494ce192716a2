"""Kernels for large layers that spend some flash and scratch on fewer cycles."""
