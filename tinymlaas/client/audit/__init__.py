"""Shows where a module came from: its evidence, its rebuild, and the faults that affect it."""
