"""The messages and records of jobs, between clients, the scheduler and workers."""
