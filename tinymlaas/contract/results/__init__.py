"""What jobs and commands report."""
