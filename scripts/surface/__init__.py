"""Lists what tinymlaas offers to programs, and finds what a change has taken away.

It sees names and shapes, not behaviour. No reader names the path of an internal module or file, so
these are free to move.
"""
