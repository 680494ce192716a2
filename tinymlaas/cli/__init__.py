"""The `tinymlaas` command line, with one file for each group of commands.

A command reads its options, calls `client` or `farm`, and prints the result.
It may use every other package.
"""
