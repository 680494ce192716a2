"""A farm inside one process: the farm's scheduler, with function calls for its queues."""
