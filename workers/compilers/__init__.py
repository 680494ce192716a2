"""One adapter for each compiler, behind one interface."""
