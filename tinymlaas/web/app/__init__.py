"""The page for people: static files that use the HTTP API and nothing else."""
