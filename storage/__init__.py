"""The object store: its layout, and adapters for a folder, S3 and memory."""
