"""Checks, reads and edits TFLite files, and fixes their shapes.

`tree` is the whole file, unpacked into editable objects.
"""
