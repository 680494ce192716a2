"""Checks, reads and edits TFLite files, and fixes their shapes."""
