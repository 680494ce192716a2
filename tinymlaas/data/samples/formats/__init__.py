"""Opens a file or a Python object of any supported format as named arrays."""
