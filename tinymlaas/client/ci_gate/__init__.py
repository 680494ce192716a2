"""`tinymlaas check`, a CI gate: fails if a model breaks a limit or is worse than its baseline."""
