"""`tinymlaas doctor`: checks the tools on this machine, and sends trial jobs to a farm."""
