"""`tinymlaas detect`: measures a stream's detector on recordings, and chooses its settings."""
