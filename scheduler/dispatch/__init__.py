"""Worker pools, and the tasks that wait for them or run in them."""
