"""The object store: its layout, and adapters for a folder, S3 and memory.

It may use `system` and `contract`.
"""

if __name__ == "storage":  # in a clone, Python finds this folder under two names
    raise ImportError("import tinymlaas.storage: this name would load a second copy")
