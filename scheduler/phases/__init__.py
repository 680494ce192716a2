"""The phases of a job, from its planning to its end."""
