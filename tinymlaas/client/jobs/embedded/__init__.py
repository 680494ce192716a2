"""The compile farm inside one process: the real scheduler, with calls instead of queues."""
