"""Takes tasks from a pool's queue, and does each in a process of its own."""
