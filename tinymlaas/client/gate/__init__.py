"""`tinymlaas check`: fails when a model breaks a limit, or is worse than it was."""
