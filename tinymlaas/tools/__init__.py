"""What one does with models and modules without a job: read, run, verify, export, audit."""
