"""The object store: its layout, and adapters for a folder, S3 and memory."""

if __name__ == "storage":  # in a clone, Python finds this folder under two names
    from importlib import import_module

    import_module("tinymlaas.former_names").alias_package(__name__)
