"""Shows the progress of a compile, on a terminal or in a notebook."""
