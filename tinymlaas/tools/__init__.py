"""Operations on models and modules that need no job: read, run, verify, export, audit."""
