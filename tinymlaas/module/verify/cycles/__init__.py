"""The cycle model: traces an inference in a simulator and adds up its instructions' cycles."""
