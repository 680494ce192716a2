"""The options of a job, and how each interface spells them."""
