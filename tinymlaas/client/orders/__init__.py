"""Reads the model, samples and options that a user gives, and makes an order of them.

`model_files` reads the model and has it converted, and `sample_files` packs the samples.
`compile_order` makes the order from both. The other files each read one more kind of input.
"""
