"""A job's table of candidates, and the rules that decide what is built and which one wins."""
